"""The first page of a served node: whether all is safe, what is wrong, and who is on it."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

from heroctl_cli.console import web
from heroctl_core.alerts.acknowledgements import Acknowledgements
from heroctl_core.alerts.alerts import Alerts
from heroctl_core.alerts.facts import DAY_MS, AlertFacts, BackupFacts
from heroctl_core.base.clock import SystemClock
from heroctl_core.catalogue.access_control.authorization import Actor
from heroctl_core.catalogue.backup_records import CopyState, Verdict
from heroctl_core.client.http_client import Client
from tests.harness.backup_history import seed_backups, seed_metrics, seed_restore_tests
from tests.harness.console_browser import ConsoleBrowser, ConsoleResponse
from tests.harness.memory_node import CLUSTER, MemoryNode, ServedNode


def reads(shown: ConsoleResponse, *words: str) -> None:
    """The page says these, in this order."""
    assert shown.status == 200, shown.text
    at = 0
    for each in words:
        at = shown.text.find(each, at)
        assert at >= 0, (each, shown.text)


def ill(node: MemoryNode) -> Alerts:
    """Lets the node see that its backups do not arrive, and a voter that is away."""
    now_ms = node.replicator.clock_ms()
    facts = AlertFacts(now_ms=now_ms, since_ms=now_ms - 400 * DAY_MS, node=CLUSTER)
    backups = BackupFacts(
        max_age_ms=DAY_MS,
        destinations=("near", "far"),
        archives=tuple(node.backups.archives()),
    )
    facts = replace(facts, backups=backups, silent={"<b>node-3": 10_800.0})
    own = Acknowledgements(node.backups, CLUSTER)
    node.alerts = Alerts(
        node.replicator, lambda _: facts, own, (), Path("unused"), SystemClock(),
        cluster=CLUSTER, node=CLUSTER,
    )  # fmt: skip
    node.alerts.evaluate()
    return node.alerts


def test_a_new_cluster_is_told_what_to_do(served: ServedNode, browser: ConsoleBrowser) -> None:
    """Until a backup was restored once: what is done has a mark, the rest its commands."""
    reads(
        browser.get("/overview"),
        "Not safe yet. If the whole site were lost now, you would lose everything : "
        "there is no backup",
        "Four steps are left.",
        "1 Run three nodes",
        "heroctl key confirm copy.key",
        "Done: Backup destinations are configured Backups are stored at near and far.",
        "heroctl backup run && heroctl backup test --run",
    )


def test_a_cluster_that_is_well_says_so_first(served: ServedNode, browser: ConsoleBrowser) -> None:
    """With its numbers, and below what they rest on."""
    seed_backups(served.node)
    seed_restore_tests(served.node)
    seed_metrics(served.node)
    served.node.jobs.put("web", {}, actor=Actor("payments-ci", operator=True))
    reads(
        browser.get("/overview"),
        "Healthy. If the whole site were lost now, you would lose the last 60 minutes of changes.",
        "The last successful restore test took 35 seconds .",
        "Newest backup 60 minutes old",
        "3-2-1 rule met",
        "Restore test Passed 60 minutes ago",
        "Node’s disk near far, offsite",
        "24 25 26 27 28 29 30 31 32 33 34 35",
        "payments-ci put job web",
        "Changes not yet offsite",
        "Writes per minute 6",
        "Free disk on the fullest node 381 GB of 960 GB",
    )


def test_a_bad_day_says_what_to_type(served: ServedNode, browser: ConsoleBrowser) -> None:
    """What is wrong, why, since when; somebody says that they are on it, and everybody sees it.
    The name of a node stays text."""
    seed_backups(served.node, near=CopyState.FAILED, far=CopyState.FAILED)
    seed_restore_tests(served.node, newest=Verdict.FAILED)
    alerts = ill(served.node)
    shown = browser.get("/overview")
    reads(
        shown,
        "Overview 4 alerts",
        "Not safe. If the whole site were lost now, you would lose the last 2 days of changes.",
        "The cluster itself is healthy.",
        "critical: No snapshot was verified for 2 days",
        "near: access denied; far: access denied.",
        "heroctl backup doctor",
        "<b>node-3 has not responded for 3 hours",
        "heroctl cluster remove '<b>node-3'",
        "Newest backup offsite 2 days old",
        "1 of 3 The newest backup is on memory only.",
        "Restore test Failed 60 minutes ago The last successful test was on",
        "failed failed",
        "failed",
    )
    assert "<b>node-3" not in shown.html
    form = {"token": shown.token, "alert": "member_missing", "subject": "<b>node-3"}
    assert browser.post("/overview", form).status == 303
    assert [alert.subject for alert in alerts.current if alert.acknowledged] == ["<b>node-3"]
    reads(browser.get("/overview"), "Acknowledged by", "since")


def test_a_cluster_without_a_quorum_still_has_its_page(
    served: ServedNode, browser: ConsoleBrowser
) -> None:
    """It says so first, and shows what the node has."""
    seed_backups(served.node)
    seed_restore_tests(served.node)
    served.node.replicator.go_read_only()
    shown = browser.get("/overview")
    reads(shown, "The cluster is read-only.", "Writes have stopped, although a majority", "Today")


def test_who_may_see_less_sees_less(served: ServedNode) -> None:
    """The page has what this user's rights show, and no error."""
    seed_backups(served.node)
    seed_restore_tests(served.node)
    token = served.token({"resource": "job", "name": "*", "actions": ["read"]})
    with web.serve_console(lambda: Client(served.address, token=token)) as link:
        browser = ConsoleBrowser(link)
        browser.log_in()
        shown = browser.get("/overview")
        reads(shown, "Healthy.", "Nodes 1 of 1 online", "memory leader")
        assert "Recent changes" not in shown.text and "Restore test" not in shown.text
        assert browser.get("/backups").status == 403
