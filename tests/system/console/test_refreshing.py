"""No page of the console shows an old result as current."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest
from playwright.sync_api import Browser, Page, expect

from heroctl_core.server.http.api_server import ApiServer
from tests.harness.console_pages import check_page, click, open_console, refresh_now, visit
from tests.harness.in_memory.memory_node import ServedNode, serve
from tests.harness.samples.console_rows import take_lock

pytestmark = pytest.mark.system


@pytest.fixture
def served(tmp_path: Path) -> Iterator[ServedNode]:
    with serve(tmp_path) as served:
        served.node.settings.put("motd", "hello")
        yield served


@pytest.fixture
def page(browser: Browser, served: ServedNode) -> Iterator[Page]:
    with open_console(browser, f"unix:{served.socket}") as console:
        yield console


def _serve_again(served: ServedNode) -> ApiServer:
    return ApiServer(served.node, listen=served.address, socket_path=served.socket)


def test_page_that_is_opened_while_no_node_answers_updates_itself(
    page: Page, served: ServedNode
) -> None:
    served.server.close()
    visit(page, "/settings")
    check_page(page, "No response from the cluster")
    with _serve_again(served):
        check_page(page, "motd")
        expect(page.locator("body")).to_have_attribute("data-watch", "settings/")
        expect(page.get_by_role("button", name="Menu")).to_be_visible()


def test_editor_that_is_opened_while_no_node_answers_keeps_its_revision(
    page: Page, served: ServedNode
) -> None:
    served.server.close()
    visit(page, "/settings/motd?edit=1")
    with _serve_again(served):
        refresh_now(page)
        page.get_by_label("Value").fill("mine")
        page.wait_for_load_state()
        served.node.settings.put("motd", "theirs")
        served.node.replicator.go_read_only()
        refresh_now(page)
        expect(page.get_by_text("This data is")).to_be_visible()  # The sidebar still updates.
        served.node.replicator.go_normal()
        click(page, "Save")
        check_page(page, "Their value theirs")


def test_open_page_stops_claiming_health_when_no_node_answers(
    page: Page, served: ServedNode
) -> None:
    health = page.locator(".cluster .state")
    label = health.inner_text()
    served.server.close()
    refresh_now(page)
    check_page(page, "No response from the cluster since")
    expect(page.locator("#stale")).to_be_visible()
    expect(health).to_have_text("Not connected")
    expect(page.get_by_text("Connected to")).to_have_attribute("hidden", "")
    assert label not in page.title()
    with _serve_again(served):
        refresh_now(page)
        expect(health).to_have_text(label)
        expect(page.get_by_text("Connected to")).not_to_have_attribute("hidden", "")
        expect(page.locator("#stale")).to_be_hidden()


def test_page_of_a_broken_lock_follows_the_lock(page: Page, served: ServedNode) -> None:
    take_lock(served.node, "deploy", "ana")
    visit(page, "/locks/deploy")
    click(page, "Break the lock")
    check_page(page, "This lock is broken.")
    served.node.locks.drop("deploy", now=True)
    check_page(page, "This lock is not held.")
    take_lock(served.node, "deploy", "ben")
    check_page(page, "ben")


@pytest.mark.parametrize("width", [360, 1600])
def test_age_of_the_data_is_shown_without_a_quorum(
    page: Page, served: ServedNode, width: int
) -> None:
    page.set_viewport_size({"width": width, "height": 400})
    served.node.replicator.go_read_only()
    visit(page, "/overview")
    page.keyboard.press("End")
    check_page(page, "no quorum")
    expect(page.get_by_text("This data is")).to_be_in_viewport()
