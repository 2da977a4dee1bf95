"""The service of `bench_redeploy`: one node with `recover=True`, a task and steady writes.

It prints one event per line: a name, and a row or a monotonic time.
"""

from __future__ import annotations

import os
import signal
import sys
import threading
import time
from contextlib import suppress
from datetime import timedelta
from itertools import count
from typing import Final

from heroctl_core import ControlPlane, HeroctlError

_WRITE_EVERY_S: Final = 0.01
_RUN_S: Final = 0.5


def _report(event: str, value: object) -> None:
    os.write(sys.stdout.fileno(), f"{event} {value}\n".encode())


def _write_until_refused(cp: ControlPlane, release: str) -> None:
    with suppress(HeroctlError):
        for number in count():
            name = f"row/{release}/{number}"
            cp.settings.put(name, number)
            _report("acknowledged", name)
            time.sleep(_WRITE_EVERY_S)


def _run_task() -> None:
    _report("task", time.monotonic())
    time.sleep(_RUN_S)
    _report("task_ended", time.monotonic())


def _main(release: str, key_file: str, url: str, health: str) -> None:
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(0))
    with ControlPlane.open(data_dir=release, key_file=key_file, backup=url, recover=True) as cp:
        if health == "broken":
            raise RuntimeError("this release is broken")
        cp.settings.put("release", release)
        _report("write", time.monotonic())
        threading.Thread(target=_write_until_refused, args=(cp, release)).start()
        cp.task("tick", every=timedelta(seconds=1))(_run_task)
        with cp.lock("migration"):
            _report("lock", time.monotonic())
        for row in cp.settings.list("row/"):
            _report("found", row.name)
        _report("listed", time.monotonic())
        cp.wait()


if __name__ == "__main__":
    _main(*sys.argv[1:])
