"""Every console page fits phones, tablets and laptops, also with long names and errors."""

from __future__ import annotations

import json
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Final

import pytest
from playwright.sync_api import Page

from heroctl_cli.console import formatting, rollouts, web
from heroctl_cli.local.cluster import LocalCluster
from heroctl_cli.main import run
from heroctl_core import Client
from heroctl_core.base.local_ports import find_free_ports
from heroctl_core.services.backup_records.backup_records import CopyState
from tests.harness.browser import find_overflows, launch_chromium, open_page
from tests.harness.in_memory.memory_node import ServedNode, serve
from tests.harness.paths import ROOT
from tests.harness.samples.backup_history import seed_backups, seed_metrics, seed_restore_tests
from tests.harness.samples.console_rows import seed_failed_rollout, seed_failed_task, take_lock

pytestmark = pytest.mark.system

CATALOGUE: Final = ROOT / "examples/catalogue"
WIDTHS: Final = (390, 1024, 1152, 1280, 1336, 1366)
HOST: Final = "ip-10-0-0-3.eu-central-1.compute.internal"
NODES: Final = ("10.0.0.1-7101", "10.0.0.2-7101", f"{HOST}-7101")
NAME: Final = "billing_reconciliation_worker_eu_central_1_production"
AUTHOR: Final = "github_actions_deploy_production"
IMAGE: Final = f"123456789012.dkr.ecr.eu-central-1.amazonaws.com/pay/worker@sha256:{'5d41' * 16}"
ERROR: Final = f"exited with code 1: FileNotFoundError: '/var/lib/heroctl/{NAME}/settings.json'"
MISSING_PAGE: Final = f"/jobs/{NAME}_{NAME}"
PAGES: Final = (
    *(f"/locks/{NAME}", "/locks"),  # These come first, because the lock has a TTL.
    *("/overview", "/backups", "/jobs", "/jobs/pay-api", f"/jobs/{NAME}", "/jobs/api", "/machines"),
    *("/ingress", f"/tasks/{NAME}", "/settings", f"/settings/{NAME}"),
    *(f"/settings/{NAME}?edit=1", "/secrets", f"/secrets/{NAME}", "/tokens", "/audit"),
    *(f"/access?token={AUTHOR}&action=write&what=job/{NAME}", MISSING_PAGE),
)


@pytest.fixture(autouse=True, params=["Yesterday 20:00", "28 May 2026 20:00"])
def _show_widest_time(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    """Show the time with the longest word or the longest text, whenever the test runs."""
    monkeypatch.setattr(formatting, "format_time", lambda *_, **__: request.param)


def test_every_page_fits(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    output = (f"the last output on {HOST}:", ("Traceback (most recent call last):", ERROR))
    monkeypatch.setattr(rollouts, "fetch_failure_output", lambda *_: output)
    with serve(tmp_path) as served:
        address = f"unix:{served.socket}"
        assert run(["apply", "--addr", address, "-f", str(CATALOGUE)]) == 0
        _seed_long_names(served)
        with _open_console(address) as page:
            _visit(page, "/audit")
            undo = page.get_by_role("link", name="Show command").first.get_attribute("href")
            _check_widths(page, (*PAGES, str(undo)))


def test_overview_of_three_nodes_fits(tmp_path: Path) -> None:
    with _create_cluster(tmp_path) as cluster:
        cluster.start()
        cluster.wait_for_all_voters()
        with _open_console(f"unix:{cluster.nodes[NODES[0]].socket}") as page:
            _check_widths(page, ("/overview", "/backups"))  # The setup steps are shown.
            page.get_by_role("button", name="Back up now").click()
            page.get_by_text("Data loss").wait_for()
            cluster.kill(NODES[2])
            _visit(page, "/overview")
            page.get_by_role("button", name="Acknowledge").first.wait_for()
            page.get_by_text(f"Bring {NODES[2]} back").wait_for()
            _check_widths(page, ("/overview", "/backups"))


def _create_cluster(directory: Path) -> LocalCluster:
    """Create three nodes that are named as `heroctl init` names them."""
    addresses = (f"127.0.0.1:{port}" for port in find_free_ports(2 * len(NODES)))
    nodes = [{"name": name, "api": next(addresses), "raft": next(addresses)} for name in NODES]
    (directory / "cluster.json").write_text(json.dumps({"nodes": nodes}))
    storage = []
    for name in ("office-nas-frankfurt", "backblaze-eu-central"):
        (directory / name).mkdir()
        storage.append({"type": "local", "name": name, "path": str(directory / name)})
    backup = {"enabled": True, "schedule": "0 3 29 2 *", "storage": storage}
    return LocalCluster(directory, name="marigold-production-eu", blocks={"backup": backup})


def _seed_long_names(served: ServedNode) -> None:
    node = served.node
    operator = served.client()
    seed_backups(node, days=3, far=CopyState.FAILED)
    seed_restore_tests(node)
    seed_metrics(node)
    seed_failed_rollout(node, "api", ERROR, failed_on="m-1")
    seed_failed_task(served, NAME, ERROR)
    take_lock(node, NAME, f"{HOST}:48213")
    node.acl.put_policy(NAME, [{"resource": "*", "name": "*", "actions": ["*"]}])
    token = operator.request("PUT", f"/v1/acl/tokens/{AUTHOR}", body={"policies": [NAME]})
    client = served.client(token.body["token"])
    client.nodes.put(HOST, address=HOST, labels={"topology.kubernetes.io/zone": "eu-central-1a"})
    client.tasks.run(NAME)
    for version in ("1", "2"):
        client.jobs.put(NAME, {"image": IMAGE, "env": {NAME.upper(): version}}, labels={"a": NAME})
        client.secrets.put(NAME, version, metadata={"rotation_runbook_url": IMAGE + version})
        client.settings.put(NAME, {"image": IMAGE + version})
    client.ingress.put(NAME, host=f"{HOST}.marigold-tea.example", job=NAME, port=8080)


@contextmanager
def _open_console(address: str) -> Iterator[Page]:
    with (
        web.serve_console(lambda: Client(address, fail_fast=True)) as link,
        launch_chromium() as browser,
        open_page(browser, statuses=(404,)) as page,
    ):
        page.goto(link)
        page.wait_for_url("**/overview")
        yield page


def _visit(page: Page, path: str) -> None:
    response = page.goto("/".join(page.url.split("/")[:3]) + path)
    assert response and response.status == (404 if path == MISSING_PAGE else 200), path


def _check_widths(page: Page, paths: Sequence[str]) -> None:
    found = {}
    for path in paths:
        _visit(page, path)
        for width in WIDTHS:
            page.set_viewport_size({"width": width, "height": 900})
            if overflows := find_overflows(page):
                found[f"{path} at {width}"] = overflows[:3]
    assert not found, json.dumps(found, indent=2)
