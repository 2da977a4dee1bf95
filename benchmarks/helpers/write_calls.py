"""Count the Python calls of a write that waits for no backup, and print them as JSON.

It counts the build that Python imports. Use a pure one, because compiled calls are invisible.
"""

from __future__ import annotations

import json
import logging
import tempfile
from pathlib import Path
from statistics import mode
from typing import Final

from benchmarks.helpers.lockstep import Lockstep, count_requests
from benchmarks.helpers.write_workloads import make_value
from heroctl_core import ControlPlane, generate_key_file
from heroctl_core.base.interpreter import dedicate_process
from heroctl_core.config.model import Backup, Continuous, Storage

_SAMPLES: Final = 100


def _count_served_calls(size: int, *, recover: bool) -> dict[str, int]:
    """Return the calls of a Client and all nodes, for each request."""
    with tempfile.TemporaryDirectory(prefix="heroctl-bench-") as directory:
        storage = Storage("local", "near", path=Path(directory))
        backup = Backup(enabled=True, storage=(storage,), continuous=Continuous())
        requests = count_requests(size, backup=backup, recover=recover)
    return {name: work.functions.total() for name, work in requests.items()}


def _count_embedded_calls() -> int:
    """Return the usual calls in the thread that writes to a standalone node with backups."""
    with tempfile.TemporaryDirectory(prefix="heroctl-bench-") as name:
        key_file = Path(name, "key")
        backups = Path(name, "backups")
        generate_key_file(key_file)
        backups.mkdir()
        with ControlPlane.open(
            data_dir=Path(name, "disk"), key_file=key_file, backup=backups
        ) as cp:
            counter = Lockstep()
            return mode(
                counter.count(lambda: cp.jobs.put("a", make_value())).functions.total()
                for _ in range(_SAMPLES)
            )


def _main() -> None:
    logging.basicConfig(level=logging.ERROR)
    dedicate_process()
    cluster = _count_served_calls(3, recover=True)
    calls = {
        "leader": cluster["write"],
        "follower": cluster["follower"],
        "sole": _count_served_calls(1, recover=False)["write"],
        "embedded": _count_embedded_calls(),
    }
    print(json.dumps(calls))


if __name__ == "__main__":
    _main()
