"""The service of `bench_redeploy`: one node with `recover=True`, a task and steady writes.

It prints one event per line: a name, and a value such as a row or a monotonic time. A `working`
release runs until SIGTERM, a `brief` one closes after its first write, and a `broken` one raises.
"""

from __future__ import annotations

import os
import signal
import sys
import threading
import time
from contextlib import ExitStack, suppress
from datetime import timedelta
from itertools import count
from typing import Final

from heroctl_core import ControlPlane, HeroctlError
from heroctl_core.services.backup_records.backup_records import LOCAL_PREFIX

_WRITE_EVERY_S: Final = 0.01
_RUN_S: Final = 0.5
_POLL_S: Final = 0.25
_task_has_run: Final = threading.Event()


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
    _task_has_run.set()
    time.sleep(_RUN_S)
    _report("task_ended", time.monotonic())


def _serve(cp: ControlPlane, release: str) -> None:
    threading.Thread(target=_write_until_refused, args=(cp, release)).start()
    cp.task("tick", every=timedelta(seconds=1))(_run_task)
    with cp.lock("migration"):
        _report("lock", time.monotonic())
    _task_has_run.wait()  # The listing is only a check, so it must not delay the task.
    for row in cp.settings.list("row/"):
        _report("found", row.name)
    _report("needed_bytes", cp.status().memory_needed_bytes)
    _report("listed", time.monotonic())
    while all(location.startswith(LOCAL_PREFIX) for location in cp.backups.pruned()):
        time.sleep(_POLL_S)
    _report("pruned", time.monotonic())
    cp.wait()


def _main(release: str, key_file: str, url: str, behavior: str) -> None:
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(0))
    with ExitStack() as stack:
        stack.callback(lambda: _report("closed", time.monotonic()))
        cp = ControlPlane.open(data_dir=release, key_file=key_file, backup=url, recover=True)
        stack.enter_context(cp)
        stack.callback(lambda: _report("closing", time.monotonic()))
        _report("open", time.monotonic())
        if behavior == "broken":
            raise RuntimeError("this release is broken")
        cp.settings.put(f"row/{release}/first", 0)
        _report("write", time.monotonic())
        _report("acknowledged", f"row/{release}/first")
        if behavior == "working":
            _serve(cp, release)


if __name__ == "__main__":
    _main(*sys.argv[1:])
