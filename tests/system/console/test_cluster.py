"""The console in a real browser against real nodes, including node failures."""

from __future__ import annotations

import json
import os
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from heroctl_cli.console import web
from heroctl_cli.local.cluster import LocalCluster
from heroctl_cli.main import run
from heroctl_core import Client
from tests.harness.browser import find_accessibility_problems, launch_chromium, open_page
from tests.harness.console_pages import run_console
from tests.harness.in_memory.memory_node import serve
from tests.harness.injectors.skewed_clock import SkewedClocks
from tests.harness.paths import ROOT
from tests.harness.samples.backup_history import seed_backups

pytestmark = pytest.mark.system

CATALOGUE = ROOT / "examples/catalogue"
LABELS = {"team": "payments"}
QUARTER_HOUR_S = 900
DAYS_S = 3 * 86_400.0
PAGES = (
    *("/overview", "/backups"),
    *("/jobs", "/jobs/pay-api", "/machines", "/ingress", "/locks", "/secrets"),
    *("/secrets/pay-db-password", "/access?token=shop-ci&action=read&what=job/web", "/audit"),
)


@pytest.fixture
def clocks(tmp_path: Path) -> SkewedClocks:
    """Return the clocks of the nodes and of the console, set to the next quarter of an hour.

    The test times out within that quarter, so "today" never changes while it runs.
    """
    clocks = SkewedClocks(tmp_path / "clocks", ["nodes", "console"])
    offset_s = QUARTER_HOUR_S - time.time() % QUARTER_HOUR_S
    clocks.set("nodes", offset_s)
    clocks.set("console", offset_s)
    return clocks


@pytest.fixture
def cluster(tmp_path: Path, clocks: SkewedClocks) -> Iterator[LocalCluster]:
    """Run three empty nodes whose scheduled backups occur only on leap days."""
    far = tmp_path / "far"
    far.mkdir()
    storage = {"type": "local", "name": "far", "path": str(far)}
    backup = {"enabled": True, "schedule": "0 3 29 2 *", "max_age_hours": 24, "storage": storage}
    with LocalCluster(tmp_path / "cluster", name="marigold", blocks={"backup": backup}) as started:
        for node in started.nodes.values():
            node.env.update(clocks.env("nodes"))
        started.start()
        started.wait_for_all_voters()
        started.make_token()
        yield started


def test_open_console_tracks_cluster_from_start_to_total_loss(
    cluster: LocalCluster, clocks: SkewedClocks, monkeypatch: Any
) -> None:
    addresses = [node.api for node in cluster.nodes.values()]
    token = cluster.token_file.read_text().strip()
    monkeypatch.setenv("HEROCTL_ADDR", ",".join(addresses))
    monkeypatch.setenv("HEROCTL_TOKEN", token)
    with (
        run_console(env=os.environ | clocks.env("console")) as link,
        launch_chromium() as browser,
        open_page(browser) as page,
    ):
        page.clock.install()
        page.goto(link)
        page.wait_for_url("**/overview")
        home = page.url.removesuffix("/overview")
        cookies = page.context.cookies()
        page.get_by_role("heading", name="Accepting writes, with").wait_for()
        # The cluster is still empty.
        _check_accessibility(browser, home, ["/overview", "/backups", "/jobs"], cookies)
        page.goto(home + "/jobs")
        page.get_by_text("No jobs yet").wait_for()
        assert run(["apply", "-f", str(CATALOGUE)]) == 0
        page.get_by_role("link", name="pay-api").wait_for()  # The page updates without a reload.
        _check_accessibility(browser, home, PAGES, cookies)
        _check_framing_is_refused(browser, home, cookies)
        _change_a_job(addresses[0], token)
        _check_keyboard_navigation(page)
        page.goto(home + "/backups")
        page.get_by_role("button", name="Back up now").click()
        page.get_by_text("Today").first.wait_for()
        page.get_by_text("Snapshots only from today").wait_for()
        page.goto(home + "/overview")
        clocks.set("nodes", DAYS_S)  # No backup has run since.
        page.get_by_role("heading", name="Not safe, with").wait_for()
        _check_node_loss(page, cluster)


def test_selected_backup_stays_selected_when_list_grows(tmp_path: Path) -> None:
    (tmp_path / "node").mkdir()
    with (
        serve(tmp_path / "node") as served,
        web.serve_console(lambda: Client(f"unix:{served.socket}", fail_fast=True)) as link,
        launch_chromium() as browser,
        open_page(browser) as page,
    ):
        seed_backups(served.node, days=5)
        page.goto(link)
        page.wait_for_url("**/overview")
        page.goto(page.url.replace("overview", "backups"))
        rows = page.locator("input[name=of]")
        for number in (2, 1, 2, 1):
            rows.nth(number).check()
            name = rows.nth(number).get_attribute("value")
            page.get_by_text(f"heroctl snapshot restore --online {name}").first.wait_for()
            page.get_by_text("Compute the restore plan").wait_for(state="detached")
        chosen = rows.nth(1).get_attribute("value")
        seed_backups(served.node, days=1)
        rows.nth(5).wait_for()
        assert page.locator("input[name=of]:checked").get_attribute("value") == chosen


def _change_a_job(address: str, token: str) -> None:
    """Write a second version of pay-api."""
    with Client(address, token=token, fail_fast=True) as client:
        spec = client.get("/v1/jobs/pay-api").body["spec"]
        client.request(
            "PUT", "/v1/jobs/pay-api", body={"spec": {**spec, "replicas": 9}, "labels": LABELS}
        )


def _check_accessibility(browser: Any, home: str, paths: Any, cookies: Any) -> None:
    """Check every page in a narrow dark window and a wide light one."""
    found = {}
    for width, scheme in ((360, "dark"), (1600, "light")):
        with open_page(browser, width=width, scheme=scheme, cookies=cookies) as page:
            for path in paths:
                page.goto(home + path)
                if output := find_accessibility_problems(page):
                    found[f"{path} {width} {scheme}"] = output
    assert not found, json.dumps(found, indent=2)


def _check_framing_is_refused(browser: Any, home: str, cookies: Any) -> None:
    """Check that another site cannot embed the console for clickjacking."""
    context = browser.new_context()
    context.add_cookies(cookies)
    page = context.new_page()
    page.set_content(f'<iframe src="{home}/jobs"></iframe>')
    [_, inside] = page.frames
    assert inside.url.startswith("chrome-error:"), inside.url
    context.close()


def _check_keyboard_navigation(page: Any) -> None:
    """Skip the menu, open a job and revert it, using only the keyboard."""
    page.keyboard.press("Tab")
    page.keyboard.press("Enter")
    assert page.evaluate("document.activeElement.id") == "main"
    _tab_to(page, "q")
    page.keyboard.type("team=payments")
    page.keyboard.press("Enter")
    page.wait_for_url("**team%3Dpayments*")
    _tab_to(page, "pay-api")
    page.keyboard.press("Enter")
    page.get_by_text("current version").wait_for()
    _tab_to(page, "Revert to version 1")
    page.keyboard.press("Enter")
    page.get_by_role("heading", name="Version 3").wait_for()


def _tab_to(page: Any, wanted: str) -> None:
    """Press Tab until the element with that id or text has the focus."""
    seen = []
    while wanted not in seen:
        assert len(seen) < 99, seen
        page.keyboard.press("Tab")
        seen += page.evaluate("[document.activeElement.id, document.activeElement.innerText]")


def _check_node_loss(page: Any, cluster: LocalCluster) -> None:
    """Check the page after the loss of the quorum, and then of all nodes."""
    cluster.kill("node-2", "node-3")
    page.get_by_role("heading", name="Read-only (no quorum)").wait_for()
    page.get_by_text("This data is").wait_for()
    with open_page(page.context.browser, cookies=page.context.cookies()) as job:
        job.goto(page.url.replace("overview", "jobs/pay-api"))
        job.get_by_role("button", name="Revert to version 1").click()
        job.get_by_role("heading", name="The cluster is read-only: ").wait_for()
    cluster.kill("node-1")
    page.clock.fast_forward("00:06")
    page.get_by_text("No response from the cluster since").wait_for()
    assert page.get_by_role("heading", name="Read-only (no quorum)").is_visible()
