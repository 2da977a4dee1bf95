"""Each action of the console happens once and reports its true result. No typed text is lost."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from pathlib import Path

import pytest
from playwright.sync_api import Browser, Dialog, Page, expect

from heroctl_core.base.local_ports import find_free_ports
from tests.harness.console_pages import (
    check_page,
    click,
    log_in,
    open_console,
    refresh_now,
    run_console,
    visit,
)
from tests.harness.in_memory.memory_node import ServedNode, serve
from tests.harness.polling import wait
from tests.harness.samples.console_rows import seed_failed_task, take_lock

pytestmark = pytest.mark.system


@pytest.fixture
def served(tmp_path: Path) -> Iterator[ServedNode]:
    with serve(tmp_path) as served:
        for value in ("one", "two"):
            served.node.settings.put("motd", value)
        seed_failed_task(served, "report", "disk full")
        yield served


@pytest.fixture
def page(browser: Browser, served: ServedNode) -> Iterator[Page]:
    with open_console(browser, f"unix:{served.socket}") as console:
        yield console


def _edit(page: Page, text: str) -> None:
    visit(page, "/settings/motd?edit=1")
    page.get_by_label("Value").press_sequentially(text)


def test_double_click_is_one_action_that_is_reported_as_done(
    page: Page, served: ServedNode
) -> None:
    for path, button, confirmation in (
        ("/settings/motd?edit=1", "Save", "Saved."),
        ("/settings/motd", "Revert to version 1", "Reverted to version 1."),
        ("/tasks/report", "Run now", "Requested a run."),
    ):
        visit(page, path)
        if button == "Save":
            page.get_by_label("Value").fill("three")
        revision = served.node.revision
        page.get_by_role("button", name=button).dblclick(delay=30)
        expect(page.locator("#done")).to_have_text(confirmation)
        assert served.node.revision == revision + 1


def test_second_half_of_a_double_click_does_nothing_on_the_next_page(
    page: Page, served: ServedNode
) -> None:
    visit(page, "/tasks/report")
    click(page, "Pause")
    page.get_by_role("button", name="Resume").hover()
    page.evaluate("addEventListener('submit', () => { window.wasSubmitted = true; })")
    page.mouse.down(click_count=2)
    page.mouse.up(click_count=2)
    assert page.evaluate("window.wasSubmitted ?? false") is False
    expect(page.locator("#done")).to_have_text("Paused.")
    assert served.node.tasks.get("report").paused_by


def test_second_restore_test_has_the_reason_as_its_heading(
    page: Page, served: ServedNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    may_end = threading.Event()
    monkeypatch.setattr(served.node._restore_tests, "_run_test", lambda *_: may_end.wait())
    try:
        visit(page, "/backups")
        click(page, "Test a restore")
        expect(page.locator("#done")).to_have_text("Started a restore test.")
        click(page, "Test a restore")
        expect(page.locator("h1")).to_have_text("A restore test is in progress on this node")
    finally:
        may_end.set()


def test_restore_test_that_leaves_no_result_is_unknown_and_keeps_the_chosen_backup(
    page: Page, served: ServedNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    may_end = threading.Event()
    monkeypatch.setattr(served.node._restore_tests, "_run_test", lambda *_: may_end.wait())
    try:
        visit(page, "/backups?of=chosen")
        click(page, "Test a restore")
        expect(page.locator("#done")).to_have_text("Started a restore test.")
        expect(page.locator("#activity")).to_contain_text("Running")
    finally:
        may_end.set()
    assert page.url.endswith("/backups?of=chosen")

    def is_unknown() -> bool:
        page.reload()
        return "unknown – no result is recorded" in page.locator("#activity").inner_text()

    wait(is_unknown)


def test_action_without_a_quorum_has_the_reason_as_its_heading(
    page: Page, served: ServedNode
) -> None:
    visit(page, "/tasks/report?of=choice")
    served.node.replicator.go_read_only()
    click(page, "Run now")
    expect(page.locator("h1")).to_contain_text("The cluster is read-only: no majority")
    check_page(page, "Bring the missing nodes back")
    assert "consistency" not in page.locator("main").inner_text()
    expect(page.get_by_text("Back to the page")).to_have_attribute(
        "href", "/tasks/report?of=choice"
    )

    served.node.replicator.go_normal()
    refresh_now(page)
    expect(page.locator(".rail")).not_to_contain_text("This data is")
    expect(page.locator("h1")).to_contain_text("The cluster is read-only")


def test_action_with_a_lost_response_is_not_reported_as_failed(
    page: Page, served: ServedNode
) -> None:
    take_lock(served.node, "deploy", "ana")
    served.node.replicator.lose_outcomes()
    visit(page, "/locks/deploy")
    click(page, "Break the lock")
    expect(page.locator("h1")).to_have_text("The result is unknown")

    _edit(page, "my ")
    click(page, "Save")
    expect(page.get_by_role("alert")).to_contain_text("The value may have been saved")
    served.node.replicator.lose_outcomes(losing=False)
    click(page, "Save")
    expect(page.locator("#done")).to_have_text("Saved.")
    assert served.node.settings.get("motd").value == "my two"


@pytest.mark.parametrize("is_after_failure", [False, True])
def test_leaving_unsaved_text_asks_first(
    page: Page, served: ServedNode, is_after_failure: bool
) -> None:
    questions = list[str]()

    def stay(dialog: Dialog) -> None:
        questions.append(dialog.type)
        dialog.dismiss()

    page.on("dialog", stay)
    _edit(page, "my ")
    if is_after_failure:
        served.node.settings.put("motd", "theirs")
        click(page, "Save")
    with page.expect_event("dialog"):
        page.locator("main").get_by_role("link", name="Settings").click(no_wait_after=True)
    expect(page.locator("textarea")).to_have_value("my two")
    click(page, "Cancel", "link")
    click(page, "Edit", "link")
    click(page, "Settings", "link")
    assert questions == ["beforeunload"]


def test_new_text_is_not_called_saved_and_stays_guarded(page: Page) -> None:
    _edit(page, "my ")
    click(page, "Save")
    _edit(page, "new ")
    assert page.locator("#done").is_hidden()
    with page.context.expect_page():
        page.get_by_role("link", name="Cancel").click(modifiers=["ControlOrMeta"])
    page.on("dialog", lambda dialog: dialog.dismiss())
    with page.expect_event("dialog"):
        page.locator("main").get_by_role("link", name="Settings").click(no_wait_after=True)
    expect(page.locator("textarea")).to_have_value("new my two")


def test_text_outlasts_a_restart_of_the_console(browser: Browser, served: ServedNode) -> None:
    [port] = find_free_ports(1)
    arguments = "--addr", f"unix:{served.socket}", "--port", str(port)
    with browser.new_context() as context:
        page = context.new_page()
        with run_console(*arguments) as link:
            log_in(page, link)
            _edit(page, "my ")
        page.get_by_role("button", name="Save").click()
        expect(page.get_by_role("alert")).to_contain_text(f"--port {port}")

        with run_console(*arguments) as link:
            page.locator("#unsent").evaluate("notice => { notice.hidden = true; }")
            page.get_by_role("button", name="Save").click()
            expect(page.get_by_role("alert")).to_contain_text("Nothing was saved")
            check_page(page, "Your text is kept below")
            log_in(context.new_page(), link)
            click(page, "Save")
            assert served.node.settings.get("motd").value == "my two"
