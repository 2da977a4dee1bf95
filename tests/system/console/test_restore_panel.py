"""The restore panel in a real browser: its preview, the user's choice, and the time field."""

from __future__ import annotations

import json
import shlex
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any

import pytest
from playwright.sync_api import Browser, Locator, Page, expect

from heroctl_cli.cluster.selection import select_addresses
from heroctl_cli.console import attempts, previews, web
from heroctl_cli.main import run
from heroctl_core import Client, ControlPlane, SnapshotHooks
from heroctl_core.base.clock import SystemClock, rfc3339
from heroctl_core.crypto.keys import generate_key_file
from heroctl_core.errors import RecoveryError, StorageError
from heroctl_core.services.backup_records.backup_records import CopyState, RestoreTest, Verdict
from heroctl_core.services.backup_records.declarations import RESTORE_TESTS
from tests.harness.browser import find_accessibility_problems, open_page
from tests.harness.console_pages import log_in, visit
from tests.harness.in_memory.memory_node import ServedNode, serve
from tests.harness.polling import wait
from tests.harness.samples import backup_history
from tests.harness.samples.backup_history import seed_backups
from tests.harness.samples.extension_rows import RAW, write_raw_rows

pytestmark = pytest.mark.system

HOUR_MS = 3_600_000
FIELD = "Time to restore (UTC)"
PLAN = previews.PlanSummary(10**9, "3 jobs", (), (), ())
# The first event may end a refresh that had already started.
REFRESH_JS = """async () => {
  const { requestRefresh } = await import('/static/live.js');
  for (const _ of [1, 2]) {
    requestRefresh();
    await new Promise(done => document.addEventListener('refreshed', done, { once: true }));
  }
}"""


@pytest.fixture(scope="module")
def plane(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ControlPlane]:
    """Run a real node with continuous backup, an extension's rows and a hook's data."""
    directory = tmp_path_factory.mktemp("panel")
    generate_key_file(directory / "key")
    (directory / "far").mkdir()
    hooks = SnapshotHooks("visits", serialize=lambda: b"7", deserialize=len, on_disk=False)
    with ControlPlane.open(
        data_dir=directory / "node",
        key_file=directory / "key",
        # The hook saves at this interval, and each save is a change.
        backup={
            "storage": {"type": "local", "path": str(directory / "far")},
            "continuous": {"every_s": 600},
        },
        socket=True,
        extensions=[RAW, hooks],
    ) as opened:
        opened.backups.run()
        yield opened


@pytest.fixture
def served(tmp_path: Path) -> Iterator[ServedNode]:
    with serve(tmp_path) as node:
        yield node


@pytest.fixture(autouse=True)
def _pause_for_an_hour(monkeypatch: pytest.MonkeyPatch) -> None:
    """Keep an open page from repeating a computation by itself, however slow the machine is."""
    monkeypatch.setattr(attempts, "_PAUSE_MIN_MS", HOUR_MS)


@contextmanager
def _open_backups(browser: Browser, socket: Path) -> Iterator[Page]:
    address = f"unix:{socket}"
    connect = partial(Client, address, fail_fast=True)
    with (
        web.serve_console(connect, selection=select_addresses(address, {})) as link,
        open_page(browser, width=360) as page,
    ):
        log_in(page, link)
        visit(page, "/backups")
        yield page


def _record_dry_runs(monkeypatch: pytest.MonkeyPatch, *outcomes: Any) -> list[object]:
    """Return the list of dry runs. `outcomes` replace those of the node, and the last repeats."""
    points = list[object]()
    request = previews.request_dry_run

    def record(client: Client, point: previews.RestorePoint) -> Any:
        points.append(point)
        if not outcomes:
            return request(client, point)
        outcome = outcomes[min(len(points), len(outcomes)) - 1]
        if isinstance(outcome, Exception):
            raise outcome
        return outcome

    monkeypatch.setattr(previews, "request_dry_run", record)
    return points


def _find_panel(page: Page) -> Locator:
    return page.locator("section[aria-labelledby=restore]")


def _find_command(page: Page, number: int = 1) -> Locator:
    return _find_panel(page).locator(".cmd code").nth(number)


def _choose_time(page: Page, text: str) -> None:
    page.get_by_label(FIELD).fill(text)
    with page.expect_navigation():
        page.get_by_role("button", name="Choose this time").click()


def _end_second() -> str:
    """Wait until the present second has ended, and return it."""
    second = rfc3339(SystemClock().time_ms())
    wait(lambda: rfc3339(SystemClock().time_ms()) > second)
    return second


def test_preview_follows_the_state_and_is_not_computed_for_an_unchanged_page(
    browser: Browser, plane: ControlPlane, monkeypatch: pytest.MonkeyPatch
) -> None:
    dry_runs = _record_dry_runs(monkeypatch)
    plane.backups.run()
    with _open_backups(browser, plane.config.socket_path()) as page:
        panel = _find_panel(page)
        expect(panel).to_contain_text("nothing but metrics, except as the warnings say")
        expect(panel).to_contain_text("extension visits: every member replaces its own data")
        plane.metrics.append_all([("heroctl_revision", {}, [(SystemClock().time_ms(), 1.0)])])
        page.reload()
        page.evaluate(REFRESH_JS)
        expect(panel).to_contain_text("Up to date")
        assert len(dry_runs) == 1

        plane.settings.put("shop/limits", 120)
        write_raw_rows(plane, {"ana": b"1"})
        page.evaluate(REFRESH_JS)
        expect(panel).to_contain_text("Out of date: 2 changes since")
        expect(panel).not_to_contain_text("nothing but metrics")
        assert len(dry_runs) == 1

        page.reload()
        expect(panel).to_contain_text("1 setting lost: shop/limits")
        expect(panel).to_contain_text("1 ext-raw row lost: ana")

        monkeypatch.setattr(attempts.Attempt, "is_pause_over", lambda *_: True)
        plane.secrets.put("db", "hunter2")
        page.evaluate(REFRESH_JS)
        expect(panel).to_contain_text("1 secret lost: db")


def test_time_is_previewed_as_its_command_plans_it(
    browser: Browser,
    plane: ControlPlane,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
    tmp_path: Path,
) -> None:
    plane.jobs.put("kept", {})
    at = _end_second()
    plane.jobs.put("mistake", {})
    with _open_backups(browser, plane.config.socket_path()) as page:
        monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
        _choose_time(page, at.replace("T", " ").removesuffix("Z"))
        expect(_find_panel(page)).to_contain_text("1 job lost: mistake")
        assert list(tmp_path.iterdir()) == []
        assert page.locator("input[name=of]:checked").count() == 0
        assert find_accessibility_problems(page) == []
        dry_run, restore = (_find_command(page, number).text_content() or "" for number in (0, 1))
    assert restore.endswith(f" --online --at {at}")
    capsys.readouterr()
    assert run([*shlex.split(dry_run)[1:], "-o", "json"]) == 0
    [loss] = json.loads(capsys.readouterr().out)["lost"]
    assert (loss["kind"], loss["names"]) == ("jobs", {"dropped": ["mistake"]})


def test_time_field_survives_refreshes_and_a_wrong_time_gets_no_command(
    browser: Browser, plane: ControlPlane
) -> None:
    with _open_backups(browser, plane.config.socket_path()) as page:
        page.get_by_label(FIELD).press_sequentially("2020-01-")
        expect(page.locator("main")).to_contain_text("(revisions")
        plane.backups.run()
        page.evaluate(REFRESH_JS)
        page.keyboard.type("01 00:00:00")
        expect(page.get_by_label(FIELD)).to_have_value("2020-01-01 00:00:00")
        for text, message in {
            "2020-01-01 00:00:00": "The state of this time is not stored.",
            "2999-01-01T00:00:00Z": "This time is in the future.",
            "2020-02-31 00:00:00": "This is not a valid time.",
            '"><b>10 minutes ago': "This is not a valid time.",
        }.items():
            _choose_time(page, text)
            expect(page.locator("#at-problem")).to_contain_text(message)
            expect(page.get_by_label(FIELD)).to_have_value(text)
            assert "snapshot restore" not in page.content()
        page.locator("input[name=of]").first.click()
        expect(_find_panel(page)).to_contain_text("Restore the backup of")


def test_time_is_chosen_without_javascript(browser: Browser, plane: ControlPlane) -> None:
    """The time is after the last change, and so after the end of the newest range."""
    plane.jobs.put("last", {})
    _end_second()
    at = _end_second()
    with _open_backups(browser, plane.config.socket_path()) as scripted:
        context = browser.new_context(java_script_enabled=False)
        context.add_cookies(scripted.context.cookies())  # type: ignore[arg-type]
        page = context.new_page()
        page.goto(scripted.url)
        _choose_time(page, at)
        page.get_by_role("link", name="Compute the restore plan").click()
        expect(_find_panel(page)).to_contain_text("nothing but metrics")
        expect(_find_command(page)).to_contain_text(f"--at {at}")
        context.close()


def test_refusals_and_failures_are_not_kept(
    browser: Browser, served: ServedNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail(_: object) -> None:
        raise StorageError("far does not respond")

    dry_runs = _record_dry_runs(monkeypatch, RecoveryError("no copy is intact"), PLAN)
    seed_backups(served.node, days=2)
    served.node.replicator.go_read_only()
    describe_timelines = served.node._repository.describe_timelines
    monkeypatch.setattr(served.node._repository, "describe_timelines", fail)
    with _open_backups(browser, served.socket) as page:
        expect(_find_panel(page)).to_contain_text("needs a quorum")
        served.node.replicator.go_normal()
        page.evaluate(REFRESH_JS)
        expect(_find_panel(page)).to_contain_text("no copy is intact")
        page.evaluate(REFRESH_JS)
        assert len(dry_runs) == 1
        expect(page.locator("main")).to_contain_text("The check failed: far does not respond")
        monkeypatch.setattr(served.node._repository, "describe_timelines", describe_timelines)
        page.reload()
        expect(_find_panel(page)).to_contain_text("3 jobs")
        expect(page.locator("main")).to_contain_text("No restorable time was found.")


@pytest.mark.parametrize("target", ["input[name=of]", "[data-copy]"], ids=["row", "copy"])
def test_command_of_the_newest_backup_stays_after_a_click(
    browser: Browser, served: ServedNode, monkeypatch: pytest.MonkeyPatch, target: str
) -> None:
    _record_dry_runs(monkeypatch, PLAN)
    chosen = seed_backups(served.node, near=CopyState.PENDING, far=CopyState.PENDING)[0]
    with _open_backups(browser, served.socket) as page:
        command = _find_command(page).text_content() or ""
        assert command.endswith(chosen)
        page.locator(f".restore {target}").first.click()
        served.node.backups._change_archive(chosen, _finish_uploads)
        [newer] = seed_backups(served.node, days=1)
        page.evaluate(REFRESH_JS)
        expect(page.locator("input[name=of]").first).to_have_value(newer)
        expect(_find_command(page)).to_have_text(command)
        page.get_by_role("link", name="Next page").click()
        page.wait_for_url("**from=15*")
        expect(_find_command(page)).to_have_text(command)


def _finish_uploads(archive: Any) -> Any:
    copies = {name: replace(copy, state=CopyState.OK) for name, copy in archive.copies.items()}
    return replace(archive, copies=copies)


def test_backups_and_tests_of_one_minute_have_different_labels(
    browser: Browser, served: ServedNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    _record_dry_runs(monkeypatch, PLAN)
    minute_ms = served.node.replicator.clock_ms() // 60_000 * 60_000
    with monkeypatch.context() as clock:
        for later_ms in (7000, 31_000, 31_500):
            clock.setattr(served.node.replicator, "clock_ms", partial(int, minute_ms + later_ms))
            # The name of a backup has its second and its cluster's id.
            clock.setattr(backup_history, "ID", f"{later_ms:x}".ljust(32, "0"))
            seed_backups(served.node, days=1)
            at_ms = minute_ms + later_ms - HOUR_MS
            test = RestoreTest(at_ms, at_ms + 1, Verdict.PASSED, archive="a")
            served.node.backups._change(RESTORE_TESTS.prefix + test.name, lambda _, new=test: new)
    minute = rfc3339(minute_ms - HOUR_MS)[11:16]
    labels = [f"{minute}:31 (2)", f"{minute}:31", f"{minute}:07"]
    with _open_backups(browser, served.socket) as page:
        expect(page.locator(".matrix tbody th")).to_contain_text(labels)
        expect(page.locator("#restore")).to_contain_text(labels[0])
        expect(page.locator("[aria-labelledby=last] tbody th")).to_contain_text(labels)
        page.goto(page.url.replace("backups", "overview"))
        expect(page.locator("tbody th", has_text=minute)).to_contain_text(labels)
