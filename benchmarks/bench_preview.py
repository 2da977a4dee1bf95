"""How long a node's other callers wait while the console previews a restore.

One server process holds 100 MB in small rows, and has a backup and later changes in a directory.
The console runs in a process of its own, which also requests the previews and times another page.
This process reads and writes in turn. The phases are: no preview, that of the backup, and that of
a time. Last, an unchanged page is refreshed as a browser does it, and its dry runs are counted.
"""

from __future__ import annotations

import re
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import replace
from html import unescape
from typing import Final
from urllib.parse import urlencode

from benchmarks.helpers.cluster import run_in_new_process
from benchmarks.helpers.preloaded_state import job_name
from benchmarks.helpers.report import Line, percentile, show
from benchmarks.helpers.scale import scale
from benchmarks.helpers.sized_cluster import OperationFailed, SizedCluster, create_cluster
from benchmarks.helpers.sized_state import SizedState
from heroctl_cli.console import web
from heroctl_core import Client
from heroctl_core.base.clock import SystemClock, rfc3339
from heroctl_core.client.typed_api import TypedApi
from heroctl_core.config.model import Continuous
from tests.harness.console_browser import ConsoleBrowser

_STATE: Final = SizedState.of_size("small", scale(100, small=1))
_IDLE_S: Final = scale(5.0, small=0.5)
_REFRESHES: Final = scale(15, small=2)
_REFRESH_S: Final = scale(5.0, small=0.1)  # The refreshes span the metrics of one minute.
_PAUSE_S: Final = 0.005
_PHASES: Final = {
    "idle": "no preview",
    "backup": "preview of a backup",
    "time": "preview of a time",
}
_PLAN_LINK: Final = re.compile(r'href="([^"]*)" data-prefetch="plan"')

LINES: Final = (
    *(
        line
        for phase, text in _PHASES.items()
        for line in (
            Line(f"{phase}_read_p99_ms", f"{text}: p99 of reads", "ms", at_most=50),
            Line(f"{phase}_read_max_ms", f"{text}: the longest read", "ms", at_most=250),
            Line(f"{phase}_write_p99_ms", f"{text}: p99 of writes", "ms", at_most=50),
            Line(f"{phase}_write_max_ms", f"{text}: the longest write", "ms", at_most=250),
            Line(f"{phase}_page_max_ms", f"{text}: the slowest other page", "ms", at_most=1000),
        )
    ),
    Line("backup_s", "the preview of a backup takes", "s"),
    Line("time_s", "the preview of a time takes", "s"),
    Line("repeats", f"dry runs for {_REFRESHES} refreshes of an unchanged page", "", at_most=0),
)


def main(as_json: bool) -> int:
    """Print the figures of one node."""
    figures = dict[str, float]()
    with create_cluster(_STATE) as cluster:
        at = _start_with_backup(cluster)
        address = f"unix:{cluster.nodes.socket(cluster.members[0])}"
        paths = {"idle": "", "backup": "?plan=1", "time": "?" + urlencode({"at": at, "plan": 1})}
        for phase, path in paths.items():
            cluster.wait_until_quiet()
            with ThreadPoolExecutor(1) as pool, Client(address) as client:
                console = pool.submit(run_in_new_process, _run_preview, address, path)
                calls = _time_calls(client, console.done)
            started_s, ended_s, slowest_page_s = console.result()
            for kind, timed in calls.items():
                took = [took_s * 1000 for at_s, took_s in timed if started_s <= at_s <= ended_s]
                figures[f"{phase}_{kind}_p99_ms"] = percentile(took, 0.99)
                figures[f"{phase}_{kind}_max_ms"] = max(took)
            figures[f"{phase}_page_max_ms"] = slowest_page_s * 1000
            figures[f"{phase}_s"] = ended_s - started_s
        figures["repeats"] = _count_repeated_dry_runs(address)
    return show((__doc__ or "").partition("\n")[0], LINES, figures, as_json=as_json)


def _start_with_backup(cluster: SizedCluster) -> str:
    """Start the node, and return a time after its first backup and a later change."""
    name = cluster.members[0]
    config = cluster.nodes.config(name)
    backup = replace(config.backup, enabled=True, continuous=Continuous(every_s=10))
    cluster.nodes.write_config(replace(config, backup=backup))
    cluster.nodes.start(name)
    cluster.wait_for_members()
    with cluster.connect(name) as client:
        api = TypedApi(client)

        def has_backup() -> bool:
            return any(run["state"] == "done" for run in api.list_backup_runs()["items"])

        cluster.wait("the first backup", has_backup)
        client.settings.put("probe", "after the backup")
    at = rfc3339(SystemClock().time_ms())
    time.sleep(1.0)  # The console accepts only a second that has ended.
    return at


def _time_calls(
    client: Client, is_done: Callable[[], bool]
) -> dict[str, list[tuple[float, float]]]:
    """Read and write until `is_done`, and return the start and the duration of each call."""
    calls: dict[str, Callable[[], object]] = {
        "read": lambda: client.jobs.get(job_name(0)),
        "write": lambda: client.settings.put("probe", time.time_ns()),
    }
    timed: dict[str, list[tuple[float, float]]] = {kind: [] for kind in calls}
    while not is_done():
        for kind, call in calls.items():
            started_s = time.monotonic()
            call()
            timed[kind].append((started_s, time.monotonic() - started_s))
        time.sleep(_PAUSE_S)
    return timed


@contextmanager
def _open_console(address: str) -> Iterator[ConsoleBrowser]:
    with web.serve_console(lambda: Client(address, fail_fast=True)) as link:
        browser = ConsoleBrowser(link, timeout_s=600)
        browser.log_in()
        yield browser


def _run_preview(address: str, query: str) -> tuple[float, float, float]:
    """Return the start and the end of a preview, and the seconds of the slowest page meanwhile."""
    with _open_console(address) as browser, ThreadPoolExecutor(1) as pool:
        browser.get("/settings")  # The first request compiles the templates.
        started_s = time.monotonic()
        work = pool.submit(_preview, browser, query) if query else pool.submit(time.sleep, _IDLE_S)
        slowest_s = 0.0
        while not work.done():
            asked_s = time.monotonic()
            browser.get("/settings")
            slowest_s = max(slowest_s, time.monotonic() - asked_s)
            time.sleep(0.25)
        work.result()
        return started_s, time.monotonic(), slowest_s


def _preview(browser: ConsoleBrowser, query: str) -> None:
    if "Data loss" not in (text := browser.get(f"/backups{query}").text):
        raise OperationFailed(f"the page has no preview: {text}")


def _count_repeated_dry_runs(address: str) -> int:
    """Refresh the page, and follow every link that would compute its preview again."""
    count = 0
    with _open_console(address) as browser:
        _preview(browser, "?plan=1")
        for _ in range(_REFRESHES):
            time.sleep(_REFRESH_S)
            if link := _PLAN_LINK.search(browser.get("/backups").html):
                _preview(browser, unescape(link[1]))
                count += 1
    return count
