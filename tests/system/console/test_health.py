"""The overview's headline and setup steps in a real browser, beside what `status` says."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
from playwright.sync_api import Browser, Page, expect

from heroctl_cli.main import run
from heroctl_core.server.status import Status
from tests.harness.browser import find_accessibility_problems
from tests.harness.console_pages import open_console
from tests.harness.in_memory.memory_node import ServedNode, serve
from tests.harness.samples.backup_history import seed_backups, seed_restore_tests
from tests.harness.samples.cluster_status import make_alert, make_status

pytestmark = pytest.mark.system


@pytest.fixture
def served(tmp_path: Path) -> Iterator[ServedNode]:
    with serve(tmp_path) as node:
        seed_backups(node.node, days=2)
        yield node


@pytest.fixture
def overrides(monkeypatch: pytest.MonkeyPatch) -> dict[str, Any]:
    """Return fields that replace those of the node's status."""
    fields: dict[str, Any] = {}
    to_json = Status.to_json
    monkeypatch.setattr(Status, "to_json", lambda *arguments: to_json(*arguments) | fields)
    return fields


@pytest.fixture
def page(browser: Browser, served: ServedNode) -> Iterator[Page]:
    """Open the overview in a window as narrow as a phone."""
    with open_console(browser, f"unix:{served.socket}") as opened:
        yield opened


def check_headline(page: Page, headline: str) -> None:
    page.reload()
    expect(page.get_by_role("heading", level=1)).to_have_text(f"{headline}.")
    expect(page.locator(".cluster .state")).to_have_text(headline)


@pytest.mark.parametrize(
    ("fencing", "headline", "advice", "wrong_advice"),
    [
        ("contested", "read-only (split-brain conflict)", "decide which cluster", "start the"),
        ("serving", "read-only (no quorum)", "start the missing nodes", "decide which"),
    ],
)
def test_read_only_node_gets_the_words_and_advice_of_status(
    served: ServedNode,
    page: Page,
    overrides: dict[str, Any],
    capfd: pytest.CaptureFixture[str],
    fencing: str,
    headline: str,
    advice: str,
    wrong_advice: str,
) -> None:
    replicator = served.node.replicator
    replicator.go_read_only()
    raft = replace(replicator.status(), fencing=fencing)
    replicator.status = lambda: raft
    overrides["members"] = make_status(True, False, False)["members"]
    assert run(["status", "--addr", f"unix:{served.socket}"]) == 0
    printed = capfd.readouterr()
    assert headline in printed.out and f"next: {advice}" in printed.err
    check_headline(page, headline.capitalize())
    main = page.locator("main")
    expect(main).to_contain_text(advice, ignore_case=True)
    expect(main).not_to_contain_text(wrong_advice, ignore_case=True)
    expect(main).to_contain_text("This node accepts no writes.")
    expect(page.locator(".answer .cmd")).to_have_count(int(fencing == "serving"))
    assert not find_accessibility_problems(page)
    page.set_viewport_size({"width": 1300, "height": 900})
    assert page.locator(".cluster").evaluate("each => each.scrollWidth <= each.clientWidth")


def test_each_setup_step_stays_until_it_is_done(
    served: ServedNode, page: Page, overrides: dict[str, Any]
) -> None:
    open_steps = page.locator(".steps > li:not(.done) h2")
    check_headline(page, "Accepting writes, with setup steps left")
    expect(open_steps.last).to_have_text("Run a restore test")

    seed_restore_tests(served.node)
    overrides["alerts"] = [make_alert("key_not_copied")]
    check_headline(page, "Accepting writes, with 1 alert")
    expect(page.locator(".answer")).to_contain_text("a copy of the cluster key survives")
    expect(open_steps).to_have_text(
        [
            "Run three nodes (recommended)",
            "Keep a copy of the cluster key elsewhere",
            "Configure an alert channel (recommended)",
        ]
    )
    expect(open_steps.last).to_be_visible()
    assert not find_accessibility_problems(page)

    overrides["alerts"] = []
    check_headline(page, "Healthy")
    page.get_by_text("Recommended: Run three nodes. Configure an alert channel.").click()
    expect(page.locator(".cmd code", has_text="alert test")).to_be_visible()
    assert not find_accessibility_problems(page)

    overrides |= {"alert_channels": ["chat"], "members": make_status()["members"]}
    check_headline(page, "Healthy")
    expect(page.locator(".steps")).to_have_count(0)
