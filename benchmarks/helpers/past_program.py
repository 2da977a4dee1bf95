"""Store segments and then snapshots as if it were some days ago, for a disk that remembers them."""

from __future__ import annotations

import json
import sys
import time

from heroctl_core import ControlPlane
from heroctl_core.services.backup_records.backup_records import LOCAL_PREFIX
from tests.harness.polling import wait


def _turn_back_clock(days: int) -> None:
    read_real_ns = time.time_ns
    time.time_ns = lambda: read_real_ns() - days * 86_400 * 10**9
    time.time = lambda: time.time_ns() / 1e9


def _has_applied_retention(cp: ControlPlane) -> bool:
    started_ms = cp.backups.runs()[0].started_ms
    passes = cp.backups.pruned()
    done = [name for name, last in passes.items() if last.time_ms >= started_ms]
    return {name.startswith(LOCAL_PREFIX) for name in done} == {True, False}


def _main(arguments: dict[str, object], days: int, segment_count: int, snapshot_count: int) -> None:
    _turn_back_clock(days)
    with ControlPlane.open(**arguments) as cp:
        for number in range(segment_count):
            cp.settings.put("counter", number)
            cp.backups.flush()
        for _ in range(snapshot_count):
            cp.backups.run()
        wait(lambda: _has_applied_retention(cp))


if __name__ == "__main__":
    _main(*map(json.loads, sys.argv[1:]))
