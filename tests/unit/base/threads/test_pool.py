"""The thread pool that keeps working after the main thread has ended."""

from __future__ import annotations

import subprocess
import sys
import threading

import pytest

from heroctl_core.base.threads.pool import DaemonThreadPool

AFTER_MAIN_THREAD = """
import atexit, threading
from heroctl_core.base.threads.pool import DaemonThreadPool

def use_pool(text):
    print(DaemonThreadPool(2).submit(str, text).result())

atexit.register(use_pool, "at exit")
threading.Thread(target=lambda: (threading.main_thread().join(), use_pool("in a thread"))).start()
"""


@pytest.mark.process
def test_pool_works_after_the_main_thread_has_ended() -> None:
    command = [sys.executable, "-c", AFTER_MAIN_THREAD]
    process = subprocess.run(command, capture_output=True, text=True, timeout=60)
    assert (process.stdout, process.stderr) == ("in a thread\nat exit\n", "")


def test_calls_run_in_parallel_and_pass_on_their_errors() -> None:
    barrier = threading.Barrier(3)
    with DaemonThreadPool(3) as pool:
        assert sorted(pool.map(barrier.wait, [30] * 3)) == [0, 1, 2]
        assert isinstance(pool.submit(int, "x").exception(), ValueError)


def test_shutdown_cancels_queued_calls_and_refuses_new_ones() -> None:
    started = threading.Event()
    may_end = threading.Event()
    pool = DaemonThreadPool(1)
    running = pool.submit(lambda: (started.set(), may_end.wait(30))[1])
    queued = pool.submit(print)
    assert started.wait(30)
    pool.shutdown(wait=False, cancel_futures=True)
    may_end.set()
    assert running.result() and queued.cancelled()
    with pytest.raises(RuntimeError, match="shut down"):
        pool.submit(print)


def test_call_runs_in_the_caller_if_no_thread_can_start(monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(_: threading.Thread) -> None:
        raise RuntimeError("can't create new thread at interpreter shutdown")

    monkeypatch.setattr(threading.Thread, "start", refuse)
    assert DaemonThreadPool(1).submit(threading.get_ident).result() == threading.get_ident()
