"""How long a caller waits for a backup or a restore test, beside the time that the node records.

The state is nearly empty, and the destination is a local directory. Each caller gets a new cluster,
and makes its calls in a row. The recorded time of a backup ends with its verified copy.
"""

from __future__ import annotations

import statistics
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Final, NamedTuple

from benchmarks.helpers.cluster import TIMEOUT_S, Serving, run_in_new_process, wait_until_ready
from benchmarks.helpers.report import Line, show
from benchmarks.helpers.scale import scale
from heroctl_core import Client, ControlPlane
from heroctl_core.base.interpreter import let_threads_alternate
from heroctl_core.config.model import Backup, Storage

BACKUPS: Final = scale(100, small=2)
TESTS: Final = scale(5, small=1)
_DESTINATION: Final = "disk"
_EXTRA_MS_MAX: Final = 100
_CALLERS: Final = {
    "node": "on a standalone node",
    "follower": "on a follower of three nodes",
    "client": "with Client, through a follower",
}
LINES: Final = tuple(
    line
    for kind, noun in (("run", "backup"), ("test", "restore test"))
    for caller, place in _CALLERS.items()
    for line in (
        Line(f"{caller}_{kind}_ms", f"{noun} {place}", "ms"),
        Line(f"{caller}_{kind}_recorded_ms", "  recorded by the node", "ms"),
        Line(f"{caller}_{kind}_extra_ms", "  difference", "ms"),
        Line(f"{caller}_{kind}_extra_max_ms", "  largest difference", "ms", at_most=_EXTRA_MS_MAX),
    )
)


class _Timing(NamedTuple):
    caller_ms: float
    recorded_ms: float


def main(as_json: bool) -> int:
    """Print the medians of each caller's times, and the largest difference."""
    figures: dict[str, float] = {}
    for caller in _CALLERS:
        figures |= run_in_new_process(_measure, caller)
    return show((__doc__ or "").partition("\n")[0], LINES, figures, as_json=as_json)


def _measure(caller: str) -> dict[str, float]:
    let_threads_alternate()
    with (
        tempfile.TemporaryDirectory(prefix="heroctl-bench-") as directory,
        _open_caller(caller, Path(directory)) as cp,
    ):
        # A new cluster starts a backup by itself, for which a caller would have to wait.
        _wait_for_first_backup(cp)
        runs = _time_backups(cp)
        tests = [_time_restore_test(cp) for _ in range(TESTS)]
    return _summarize(f"{caller}_run", runs) | _summarize(f"{caller}_test", tests)


@contextmanager
def _open_caller(caller: str, directory: Path) -> Iterator[ControlPlane | Client]:
    """Start a cluster, and yield its last node or a client of it. Any other node leads."""
    (directory / _DESTINATION).mkdir()
    storage = Storage(type="local", name=_DESTINATION, path=directory / _DESTINATION)
    backup = Backup(enabled=True, storage=(storage,))
    size = 1 if caller == "node" else 3
    nodes = Serving(directory, size, tls=False, election_ms=1000, backup=backup)
    *others, own = nodes.names
    with ExitStack() as stack:
        stack.callback(nodes.stop)
        cp: ControlPlane | Client
        if caller == "client":
            nodes.start()
            nodes.leader()
            cp = stack.enter_context(Client(f"unix:{nodes.socket(own)}"))
        else:
            for name in others:
                nodes.start(name)
            plane = ControlPlane.open(nodes.config(own), socket=True, bootstrap=True)
            cp = stack.enter_context(plane)
            wait_until_ready(plane)
        if others and nodes.leader() == own:
            cp.members.transfer_leader(others[0])
        yield cp


def _wait_for_first_backup(cp: ControlPlane | Client) -> None:
    end_s = time.monotonic() + TIMEOUT_S
    while not any(run.archive for run in cp.backups.runs()):
        if time.monotonic() > end_s:
            raise TimeoutError("the cluster has made no backup")
        time.sleep(0.05)


def _time_backups(cp: ControlPlane | Client) -> list[_Timing]:
    timings = []
    for _ in range(BACKUPS):
        started_s = time.monotonic()
        name = cp.backups.run().archive
        caller_ms = (time.monotonic() - started_s) * 1000
        run = next(run for run in cp.backups.runs() if run.archive == name)
        archive = next(archive for archive in cp.backups.archives() if archive.name == name)
        verified_ms = archive.copies[_DESTINATION].verified_ms
        assert verified_ms is not None
        timings.append(_Timing(caller_ms, verified_ms - run.started_ms))
    return timings


def _time_restore_test(cp: ControlPlane | Client) -> _Timing:
    started_s = time.monotonic()
    name = cp.backups.test().name
    caller_ms = (time.monotonic() - started_s) * 1000
    test = next(test for test in cp.backups.restore_tests() if test.name == name)
    return _Timing(caller_ms, test.ended_ms - test.started_ms)


def _summarize(prefix: str, timings: list[_Timing]) -> dict[str, float]:
    extra_ms = [timing.caller_ms - timing.recorded_ms for timing in timings]
    return {
        f"{prefix}_ms": statistics.median(timing.caller_ms for timing in timings),
        f"{prefix}_recorded_ms": statistics.median(timing.recorded_ms for timing in timings),
        f"{prefix}_extra_ms": statistics.median(extra_ms),
        f"{prefix}_extra_max_ms": max(extra_ms),
    }
