"""How much a container needs for the README's program with 20 MB of state. Requires root.

Three members back up to a local S3 server over TLS. Each figure is that of the member that used
most. The options set limits, which need cgroup v1. A step that fails ends the run with a note.

The state is 2,000 rows of 10 kB, and the members have a read-only root and `MALLOC_ARENA_MAX=512`.
Peaks are sampled. Memory is a member's resident size plus the anonymous memory of its child
process. The size of the data directory omits unnamed temporary files.
"""

from __future__ import annotations

import argparse
import base64
import os
import tempfile
import time
from collections.abc import Callable, Sequence
from concurrent import futures
from contextlib import ExitStack
from pathlib import Path
from typing import Final

from benchmarks.helpers.container import Container, ContainerLimits, ContainerUsage
from benchmarks.helpers.report import Line, show
from benchmarks.helpers.scale import scale
from heroctl_core import Client, HeroctlError
from heroctl_core.limits import WATCH_BYTES
from tests.harness.polling import wait
from tests.harness.servers.s3_server import s3_server
from tests.harness.servers.webhook_receiver import run_webhook_receiver
from tests.harness.sites.readme_site import ReadmeSite

_ROWS: Final = scale(2_000, small=50)
_ROW_BYTES: Final = 10_000
_BATCH_ROWS: Final = 25
_REWRITES: Final = scale(WATCH_BYTES // _ROW_BYTES, small=50)
_IDLE_S: Final = scale(30, small=1)
_TIMEOUT_S: Final = 300
_PROBE_S: Final = 20
_POLL_S: Final = 2  # Each request costs a member CPU time.
_SAMPLE_EVERY_S: Final = 0.1
# The imports come first, as in a real service.
_BUSY_THREADS: Final = """
import threading
from heroctl_core import ControlPlane
def spin():
    while True:
        pass
for _ in range({count}):
    threading.Thread(target=spin, daemon=True).start()
"""
_STEPS: Final = {
    "start": "start of a new cluster",
    "backup": "backup",
    "test": "restore test",
    "idle": f"{_IDLE_S} idle seconds",
    "history": "restore test with a full watch history",
    "recovery": "recovery after the loss of all disks",
}
LINES: Final = (
    Line("needed_mb", "memory by the sizing rule", "MB"),
    *(
        line
        for step, text in _STEPS.items()
        for line in (
            Line(f"{step}_cpu_s", f"{text}: CPU", "s"),
            Line(f"{step}_s", "  elapsed", "s"),
            Line(f"{step}_memory_mb", "  peak memory", "MB"),
            Line(f"{step}_threads", "  threads of all processes", ""),
            Line(f"{step}_disk_mb", "  data directory", "MB"),
            Line(f"{step}_tmp_mb", "  temporary directory", "MB"),
        )
    ),
)


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the limits of each container, and the choice of steps."""
    parser.add_argument("--millicores", type=int, help="the CPU limit")
    parser.add_argument("--memory-mib", type=int, help="the memory limit")
    parser.add_argument("--pids", type=int, help="the limit of processes and threads")
    parser.add_argument("--tmp-mib", type=int, default=256, help="the size of /tmp; 0 for none")
    parser.add_argument("--busy-threads", type=int, default=0, help="the service's own load")
    parser.add_argument("--skip", nargs="+", default=(), choices=["history", "recovery"])


def main(
    as_json: bool,
    millicores: int | None,
    memory_mib: int | None,
    pids: int | None,
    tmp_mib: int,
    busy_threads: int,
    skip: Sequence[str],
) -> int:
    """Print what each step used."""
    limits = ContainerLimits(
        millicores=millicores, memory_mib=memory_mib, pids=pids, tmp_mib=tmp_mib
    )
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="heroctl-bench-")))
        server = stack.enter_context(s3_server(directory / "s3", "--etag-hash="))
        site = ReadmeSite(directory, server, stack.enter_context(run_webhook_receiver()).url)
        containers = [Container(each, limits, stack) for each in site.members]
        stack.callback(site.close)
        trial = _Trial(containers, _BUSY_THREADS.format(count=busy_threads) + site.read_program())
        try:
            trial.run(skip)
        except (HeroctlError, AssertionError) as error:
            trial.notes.append(f"the next step failed: {error}")
    question = (__doc__ or "").partition("\n")[0]
    return show(question, LINES, trial.figures, as_json=as_json, notes=trial.notes)


class _Trial:
    """One cluster's steps. Its CPU limit is lifted between them, while the rows are written."""

    def __init__(self, containers: Sequence[Container], program: str) -> None:
        self.figures: dict[str, float] = {}
        self.notes: list[str] = []
        self._containers = containers
        self._program = program
        self._clients = [each.machine.client.within(_TIMEOUT_S) for each in containers]

    def run(self, skip: Sequence[str]) -> None:
        self._measure("start", self._start)
        leader = wait(self._find_leader)  # It runs the scheduled restore tests.
        _write_rows(leader, [f"rows/{number}" for number in range(_ROWS)])
        self.figures["needed_mb"] = (leader.status().memory_needed_bytes or 0) / 1e6
        self._measure("backup", leader.backups.run)
        self._measure("test", leader.backups.test)
        self._measure("idle", lambda: time.sleep(_IDLE_S))
        alerts = {alert.name for client in self._clients for alert in client.alerts.list()}
        self.notes += [f"the alert {name} fired" for name in sorted(alerts - {"key_not_copied"})]
        if "history" not in skip:
            # Rewriting only a few rows keeps their earlier versions from enlarging the state.
            _write_rows(leader, [f"rows/{number % _BATCH_ROWS}" for number in range(_REWRITES)])
            self._measure("history", leader.backups.test)
        if "recovery" not in skip:
            for container in self._containers:
                container.machine.lose_disk()
            self._measure("recovery", self._start)
            rows = self._clients[0].settings.list(prefix="rows/")
            assert len(rows) == _ROWS, f"only {len(rows)} rows were recovered"

    def _start(self) -> None:
        for container in self._containers:
            container.start(self._program)
        probes = [each.machine.client.within(_PROBE_S) for each in self._containers]
        wait(lambda: all(probe.status().is_ready for probe in probes), _TIMEOUT_S, _POLL_S)

    def _find_leader(self) -> Client | None:
        name = self._clients[0].status().leader
        return next((client for client in self._clients if client.status().node == name), None)

    def _measure(self, step: str, action: Callable[[], object]) -> None:
        for container in self._containers:
            container.throttle(is_on=True)
        before_s = {container: container.read_cpu_s() for container in self._containers}
        started_s = time.monotonic()
        peak = ContainerUsage()
        with futures.ThreadPoolExecutor(1) as pool:
            future = pool.submit(action)
            while futures.wait([future], _SAMPLE_EVERY_S).not_done:
                samples = [container.read_usage() for container in self._containers]
                peak = ContainerUsage(*map(max, peak, *samples))
        for container in self._containers:
            container.throttle(is_on=False)
        future.result()
        self.figures[f"{step}_s"] = time.monotonic() - started_s
        self.figures[f"{step}_cpu_s"] = max(each.read_cpu_s() - before_s[each] for each in before_s)
        self.figures |= {f"{step}_{name}": value for name, value in peak._asdict().items()}


def _write_rows(client: Client, names: Sequence[str]) -> None:
    """Store text that compresses to three quarters, and wait until it is backed up."""
    for first in range(0, len(names), _BATCH_ROWS):
        writes = []
        for name in names[first : first + _BATCH_ROWS]:
            value = base64.b64encode(os.urandom(_ROW_BYTES * 3 // 4)).decode()
            writes.append(client.submit(client.settings.put_command(name, value)))
        for write in writes:
            write.result()
    wait(lambda: [client.backups.flush()], _TIMEOUT_S, _POLL_S)
