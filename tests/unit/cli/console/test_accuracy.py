"""The console states only what is true, in degraded clusters and for narrow permissions too."""

from __future__ import annotations

import re
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from html import unescape
from typing import Any

import pytest

from heroctl_cli.cluster.health import assess_health
from heroctl_cli.console import facts, setup_steps, web
from heroctl_cli.console.page import PageRequest
from heroctl_cli.console.pages import access, locks
from heroctl_cli.console.pages import backups as backups_page
from heroctl_cli.console.restorable import DestinationCheck
from heroctl_cli.main import run
from heroctl_core import Client
from heroctl_core.alerts.rules import RULES, AlertProblem
from heroctl_core.server.status import Status
from heroctl_core.services.backup_records.backup_records import CopyState
from tests.harness.console_browser import ConsoleBrowser
from tests.harness.in_memory.memory_node import ServedNode
from tests.harness.samples.backup_history import seed_backups, seed_restore_tests
from tests.harness.samples.cluster_status import make_backup_status, make_status

NOW_MS = 1_790_000_000_000
READ_SHOP = {"resource": "*", "name": "shop-*", "actions": ["read", "list"]}


@contextmanager
def open_console(served: ServedNode, *rules: dict[str, Any]) -> Iterator[ConsoleBrowser]:
    """Open the console with a token that has only these rules."""
    token = served.token(*rules)
    with web.serve_console(lambda: Client(served.address, token=token, fail_fast=True)) as link:
        browser = ConsoleBrowser(link)
        browser.log_in()
        yield browser


def split_with_shell(command: str) -> list[str]:
    """Return the arguments that bash would pass to heroctl."""
    script = "heroctl() { printf '%s\\0' \"$@\"; }; " + command
    output = subprocess.run(["bash", "-c", script], capture_output=True, check=True, text=True)
    return output.stdout.split("\0")[:-1]


def test_job_schedule_is_shown_as_declared_with_its_zone(
    served: ServedNode, browser: ConsoleBrowser
) -> None:
    served.node.jobs.put("dump", {"schedule": "15 2 * * *", "timezone": "Asia/Tokyo"})
    served.node.jobs.put("odd", {"schedule": "@daily"})
    text = browser.get("/jobs").text
    assert "odd only stored" in text and "Declared schedule" in text and "Runs" not in text
    assert "every day at 02:15 (Asia/Tokyo)" in text and "@daily (no time zone given)" in text


def test_job_page_dates_its_image_and_status(served: ServedNode, browser: ConsoleBrowser) -> None:
    jobs = served.node.jobs
    jobs.put("web", {"image": "nginx:1"})
    jobs.put("web", {"image": "caddy:1", "replicas": 2})
    jobs.put_status("web", {"running": 2})
    text = browser.get("/jobs/web").text
    assert "Before that it was nginx:1." in text and "2 of 2 replicas were reported running" in text
    for replicas in range(3, 15):
        jobs.put("web", {"image": "caddy:1", "replicas": replicas})
    assert "Its image is 1 at least since" in browser.get("/jobs/web").text


@pytest.mark.process
@pytest.mark.parametrize("name", ["-x", "--help", "it's $(a)  b;*"])
def test_offered_commands_work_for_any_name(
    served: ServedNode, browser: ConsoleBrowser, capfd: pytest.CaptureFixture[str], name: str
) -> None:
    served.node.jobs.put(name, {"image": "found"})
    link = re.search(r'href="(/jobs/[^"]+)"', browser.get("/jobs").html)
    assert link
    code = re.search(r'class="cmd"><code>(.*?)</code>', browser.get(link[1]).html)
    assert code
    address = ["--addr", f"unix:{served.socket}"]
    assert run([*address, *split_with_shell(unescape(re.sub("<[^>]*>", "", code[1])))]) == 0
    assert "image: found" in capfd.readouterr().out
    rule = next(rule for rule in RULES if rule.name == "task_failed")
    for command in rule.build_alert(name, AlertProblem("failed"), has_unit=True).commands:
        assert run([*address, *split_with_shell(command)]) == 6
        assert f"task {name} " in capfd.readouterr().err


def test_hidden_rows_are_not_called_missing(served: ServedNode) -> None:
    served.node.jobs.put("shop-web", {})
    served.node.jobs.put("pay-api", {})
    served.node.secrets.put("pay-key", b"x")
    served.node.nodes.put("hall-a", address="10.0.0.1")
    with open_console(served, READ_SHOP) as browser:
        assert "2 jobs in the cluster. The list has only those" in browser.get("/jobs").text
        assert "There is no secret that you may see." in browser.get("/secrets").text
        assert "There is no machine that you may see." in browser.get("/machines").text
        assert "There is no lock that you may see." in browser.get("/locks").text
        assert "None of the tokens that you may see." in browser.get("/jobs/shop-web").text
        text = browser.get("/access?token=test&action=read&what=job/web").text
        assert "Only the policies and tokens that you may see" in text


def test_locks_are_shown_to_a_token_that_may_not_see_tasks(served: ServedNode) -> None:
    with open_console(served, {"resource": "lock", "name": "*", "actions": ["read"]}) as browser:
        text = browser.get("/locks").text
    assert "No lock is held." in text and "There is no task that you may see." in text


@pytest.mark.parametrize("path", ["/overview", "/locks"])
def test_lock_pause_is_shown(served: ServedNode, path: str) -> None:
    with open_console(served, READ_SHOP) as browser:
        assert "Locks are available" not in browser.get(path).text
        paused = replace(served.node.replicator.status(), _lock_pause_s=87.0)
        served.node.replicator.status = lambda: paused
        assert "Locks are available in 87 s" in browser.get(path).text


def test_page_after_the_last_row_does_not_call_the_list_empty(
    served: ServedNode, browser: ConsoleBrowser
) -> None:
    served.node.secrets.put("a", b"x")
    for path in ("/secrets?after=z&from=26", "/audit?from=26", "/audit?from=5000"):
        text = browser.get(path).text
        assert (
            "matches." in text and " yet" not in text.partition("Search")[2] and "26–25" not in text
        )


def test_access_page_names_patterns_and_anonymous_callers(
    served: ServedNode, browser: ConsoleBrowser
) -> None:
    served.node.acl.policies.put("anonymous", [READ_SHOP])
    text = browser.get("/access?token=nobody&action=read&what=job/web").text
    assert re.search(r"every caller without a token may \w+ and \w+ anything named shop-\*", text)
    assert "Cannot answer : " in text


def test_retention_is_not_promised_while_backups_are_off() -> None:
    found = make_backup_status()
    schedule = {"keeps": {"retention_days": 30}}
    check = DestinationCheck(None, is_current=False, is_due=True)
    page = backups_page.build_backups_page(
        make_status(True),
        found,
        schedule,
        (),
        PageRequest("/"),
        check,
        backups_page.RestoreChoice(),
    )
    assert page.facts[2].note == "Nothing is deleted while automatic backups are off."


def test_expired_tokens_are_marked() -> None:
    token = {"name": "ci", "policies": ["p"], "roles": [], "expires": "2026-01-01T00:00:00Z"}
    assert access.map_policy_holders([], [token], NOW_MS)["p"] == ("ci (expired)",)


def test_status_warnings_prevent_all_is_well(served: ServedNode, browser: ConsoleBrowser) -> None:
    seed_backups(served.node)
    seed_restore_tests(served.node)
    assert "Healthy." in browser.get("/overview").text
    served.node.acl.policies.put("anonymous", [{"resource": "*", "name": "*", "actions": ["*"]}])
    text = browser.get("/overview").text
    assert (
        "Accepting writes, with 1 warning." in text
        and "Warning: callers without a token may" in text
    )


def test_no_backup_is_announced_without_a_quorum(
    served: ServedNode, browser: ConsoleBrowser
) -> None:
    seed_backups(served.node, days=3, near=CopyState.FAILED, far=CopyState.FAILED)
    served.node.replicator.go_read_only()
    assert "The next one is" not in browser.get("/overview").text
    text = browser.get("/backups").text
    assert "Next backup On hold" in text and "No destination has this backup." in text


@pytest.mark.parametrize(
    ("changes", "process", "reason"),
    [
        ({}, None, "no process runs it"),
        ({"is_paused": True}, "batch:7", "on hold: cluster paused"),
        ({"has_quorum": False}, "batch:7", "on hold: no quorum"),
    ],
)
def test_task_that_cannot_run_has_no_next_run(
    changes: dict[str, bool], process: str | None, reason: str
) -> None:
    task: dict[str, Any] = {"name": "t", "cron": "0 3 * * *", "zone": "Mars/Olympus", "runs": []}
    task |= {"process": process, "paused_by": None, "next_at": "2026-09-22T03:00:00Z"}
    _, _, schedule, _, next_run = locks.build_task_cells(task, make_status(True, **changes))
    assert schedule.text == "every day at 03:00 (Mars/Olympus)"
    assert next_run.state is not None and next_run.state.label == reason


def test_first_step_counts_members_that_are_down() -> None:
    for status in (make_status(True, True, False), make_status(True, True, True, False, False)):
        step = setup_steps.build_setup_steps(status, assess_health(status), make_backup_status())[0]
        assert not step.is_done and step.text.endswith("They stop if one more node fails.")


def test_backup_without_a_confirmed_copy_is_not_the_newest() -> None:
    snapshots = [
        {"created_at": "2026-09-21T03:00:00Z", "copies": {"local@n1": "missing"}},
        {"created_at": "2026-09-11T03:00:00Z", "copies": {"local@n1": "ok"}},
    ]
    backups = make_backup_status(snapshots=snapshots)
    status = make_status(True)
    tile = facts.summarize_newest_backup(status, assess_health(status), backups, NOW_MS)
    assert tile.value == "10 days old"


def test_backups_without_a_record_or_a_check_are_not_called_missing() -> None:
    """A restored cluster learns of the stored backups later, and verifies them after that."""
    status = make_status(recovery_point=None)
    health = assess_health(status)
    backups = make_backup_status(lacks=["0 of 3 copies"])
    assert facts.summarize_newest_backup(status, health, backups, NOW_MS).value == "Unknown"
    assert facts.summarize_copies(health, backups).value == "Unknown"
    backups["snapshots"] = [{"copies": {"far": "unverified"}, "errors": {}}]
    assert facts.summarize_copies(health, backups).value == "Not verified yet"


def test_copy_of_a_node_that_never_had_a_quorum_is_not_called_fresh(
    served: ServedNode, browser: ConsoleBrowser, monkeypatch: pytest.MonkeyPatch
) -> None:
    served.node.replicator.go_read_only()
    monkeypatch.setattr(Status, "age_s", None)
    assert "The age of this data is unknown." in browser.get("/jobs").text
