"""Generate the console screenshots in docs/pictures/.

They show three real nodes with the example catalog. The nodes are restarted repeatedly, each time
with the clock a day later. Only the restore tests are synthetic. The nodes' versions are hidden,
because a checkout has a development version and the pictures are kept for several releases.
"""

from __future__ import annotations

import os
import tempfile
import time
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from typing import Any

from playwright.sync_api import Route

from heroctl_cli.console import web
from heroctl_cli.local.cluster import LocalCluster
from heroctl_cli.main import run
from heroctl_core import Client, ControlPlane
from heroctl_core.base.clock import rfc3339
from tests.harness.browser import launch_chromium
from tests.harness.injectors.skewed_clock import SkewedClocks
from tests.harness.samples.backup_history import seed_restore_tests

ROOT = Path(__file__).resolve().parents[2]
DIRECTORY = ROOT / "docs/pictures"
PICTURES: dict[str, tuple[str, Any, int]] = {  # name: page, colours, height
    "console": ("/overview", "light", 780),
    "console-backups": ("/backups", "light", 920),
    "console-job": ("/jobs/pay-api", "dark", 800),
}
WIDTH = 1360
HIDE_VERSIONS = ".nodes tr > :last-child { display: none; }"
HOUR_S = 3600
DAY_S = 86_400
IMAGE = "registry.marigold-tea.example/pay/api"
CHANGES: tuple[dict[str, object], ...] = (
    {"replicas": 2},
    {"image": f"{IMAGE}:7.1.1"},
    {"replicas": 3, "resources": {"cpu_millis": 500, "memory_mb": 1024}},
    {"image": f"{IMAGE}:7.1.2"},
    {"image": f"{IMAGE}:7.2.0", "env": {"DB_HOST": "pay-db", "CURRENCY": "EUR,GBP"}},
)


def write_screenshots() -> None:
    """Simulate several days of cluster activity, then take the screenshots."""
    DIRECTORY.mkdir(exist_ok=True)
    last_test_s = time.time() - 9 * DAY_S
    with tempfile.TemporaryDirectory() as name:
        directory = Path(name)
        clocks = SkewedClocks(directory / "clocks", ["nodes"])
        with _create_cluster(directory, last_test_s) as cluster:
            for node in cluster.nodes.values():
                node.env.update(clocks.env("nodes"))
            _simulate_days(cluster, clocks)
            cluster.stop("node-3")
            with ControlPlane.open(cluster.nodes["node-3"].config_file) as plane:
                _seed_history(plane, last_test_s)
                address = cluster.nodes["node-1"].api
                token = cluster.token_file.read_text().strip()
                with web.serve_console(
                    lambda: Client(address, token=token, fail_fast=True)
                ) as link:
                    _take_screenshots(link)


def _create_cluster(directory: Path, last_test_s: float) -> LocalCluster:
    """Create three nodes that back up to two destinations nightly and test a restore monthly."""
    destinations = []
    for name, options in (("near", {}), ("far", {"medium": "object store", "offsite": True})):
        (directory / name).mkdir()
        destinations.append(
            {"name": name, "type": "local", "path": str(directory / name), **options}
        )
    # The schedule continues the synthetic tests, so no real test is due during the simulated days.
    test_day = min(time.gmtime(last_test_s).tm_mday, 28)  # Every month has a 28th.
    backup = {
        "enabled": True,
        "continuous": {"every_s": 10},
        "schedule": "0 3 * * *",
        "storage": destinations,
        "test_restore": {"enabled": True, "schedule": f"0 4 {test_day} * *"},
    }
    return LocalCluster(directory / "cluster", name="marigold", blocks={"backup": backup})


def _simulate_days(cluster: LocalCluster, clocks: SkewedClocks) -> None:
    """Simulate the last five days, each with a job change and a backup at 03:00."""
    now_s = time.time()
    night_s = (now_s - 3 * HOUR_S) // DAY_S * DAY_S + 3 * HOUR_S

    def restart(time_s: float) -> None:  # A running cluster would reject the clock jump.
        cluster.stop()
        clocks.set("nodes", time_s - now_s)
        cluster.start()
        cluster.wait_for_all_voters()

    restart(night_s - 5.5 * DAY_S)
    cluster.wait(partial(_meets_3_2_1_rule, cluster), "the first backup is stored")
    os.environ["HEROCTL_ADDR"] = cluster.nodes["node-1"].api
    os.environ["HEROCTL_TOKEN_FILE"] = str(cluster.make_token())
    run(["key", "confirm", str(cluster.key_file)])
    run(["apply", "-f", str(ROOT / "examples/catalogue")])
    with cluster.nodes["node-1"].client() as client:
        ana = client.request("PUT", "/v1/acl/tokens/ana", body={"policies": ["operator"]})
    for ago, change in zip(range(4, -1, -1), CHANGES, strict=True):
        _update_job(
            Client(cluster.nodes["node-1"].api, token=ana.body["token"], fail_fast=True), change
        )
        restart(night_s - ago * DAY_S + 1)
        due = rfc3339(int(night_s - ago * DAY_S) * 1000)
        cluster.wait(partial(_is_backup_done, cluster, due), f"the backup of {due} is made")
    restart(now_s)


def _meets_3_2_1_rule(cluster: LocalCluster) -> bool:
    with cluster.nodes["node-1"].client() as client:
        return bool(client.get("/v1/backup/status").body["holds"])


def _is_backup_done(cluster: LocalCluster, due: str) -> bool:
    with cluster.nodes["node-1"].client() as client:
        runs = client.get("/v1/backup/runs").body["items"]
    return any(
        run_record["scheduled_at"] == due and run_record["state"] == "done" for run_record in runs
    )


def _update_job(client: Client, fields: dict[str, object]) -> None:
    """Write a new version of the job pay-api."""
    with client:
        job = client.get("/v1/jobs/pay-api").body
        spec = {**job["spec"], **fields}
        client.request("PUT", "/v1/jobs/pay-api", body={"spec": spec, "labels": job["labels"]})


def _seed_history(plane: ControlPlane, last_test_s: float) -> None:
    """Add job statuses, as agents would report them, and a year of restore tests."""
    for job in plane.jobs.list():
        wanted = job.spec.get("replicas")
        if wanted and "schedule" not in job.spec:
            nodes = [f"node-{number % 4 + 1}" for number in range(wanted)]
            plane.jobs.put_status(job.name, {"running": wanted, "nodes": nodes})
    clock = SimpleNamespace(clock_ms=lambda: int(last_test_s * 1000))
    seed_restore_tests(SimpleNamespace(replicator=clock, backups=plane.backups))  # type: ignore[arg-type]


def _take_screenshots(link: str) -> None:
    with launch_chromium() as browser:
        context = browser.new_context(viewport={"width": WIDTH, "height": 900})
        context.new_page().goto(link)
        cookies: Any = context.cookies()
        for name, (path, scheme, height) in PICTURES.items():
            page = browser.new_context(
                viewport={"width": WIDTH, "height": height}, color_scheme=scheme
            ).new_page()
            page.context.add_cookies(cookies)
            page.route("**/console.css", _serve_adjusted_css)
            page.goto(link.partition("/?")[0] + path)
            page.get_by_role("link", name="Healthy").wait_for()  # That takes a few seconds.
            if name == "console-backups":
                page.get_by_text("Data loss").wait_for()  # Wait for the restore plan.
                page.get_by_text("Any state from").wait_for()
            page.screenshot(path=DIRECTORY / f"{name}.png")


def _serve_adjusted_css(route: Route) -> None:
    """Serve a style sheet that hides versions and uses a desktop font, which Debian may lack."""
    sheet = route.fetch()
    text = sheet.text().replace("--sans: system-ui", "--sans: Inter, system-ui")
    route.fulfill(response=sheet, body=text + HIDE_VERSIONS)
