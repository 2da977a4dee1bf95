"""A signal handler can run at any point of a lock call, and can raise or use the locks itself."""

from __future__ import annotations

import subprocess
import sys
import threading
from unittest.mock import Mock

import pytest

from heroctl_core.base.signal_safe import Wakeup
from heroctl_core.locks.session import LockSession
from tests.harness.paths import ROOT

pytestmark = pytest.mark.process

# Python runs handlers when a function starts and when a C function returns. The profile function
# calls the handler at each of these points in turn. The node is replaced, but not the thread pool.
PROGRAM = """
import faulthandler, itertools, sys
from contextlib import suppress
from unittest.mock import Mock
from heroctl_core import UsageError
from heroctl_core.client.remote_locks import RemoteLocks
from heroctl_core.locks import session

faulthandler.dump_traceback_later(60, exit=True)
session._RELEASE_TIMEOUT_S = 0.05  # The interrupted thread can keep other threads from running.
RemoteLocks._send_write = lambda *_, **__: {"revision": 1}

def interrupt(frame, event, argument):
    # Only Python 3.14 runs handlers between a `with` statement's `__enter__` and its body. An
    # exception there leaves any lock held, whatever the library does.
    is_with_entry = getattr(argument, "__name__", "") == "__enter__" != frame.f_code.co_name
    if is_with_entry and sys.argv[1] == "raise":
        return
    if event in ("call", "c_return") and next(points) == point:
        sys.setprofile(None)
        if sys.argv[1] == "raise":
            raise KeyboardInterrupt
        locks.close() if sys.argv[1] == "close" else other.release()

for point in itertools.count():
    service, points = RemoteLocks(Mock()), itertools.count()
    locks = session.LockSession(service, "test")
    other = locks.acquire("other")
    # threading raises RuntimeError if it is interrupted while it starts to wait.
    with suppress(KeyboardInterrupt, UsageError, RuntimeError):
        sys.setprofile(interrupt)
        locks.acquire("a", ttl_s=5).release()
        sys.setprofile(None)
    if next(points) <= point:
        break
    service.release("other", other.lease).result()
    locks.close()
    service._threads.shutdown()  # This waits for every thread of the pool.
assert point > 100
"""


@pytest.mark.parametrize("action", ["release", "close", "raise"])
def test_signal_handler_blocks_no_thread(action: str) -> None:
    command = [sys.executable, "-c", PROGRAM, action]
    subprocess.run(command, cwd=ROOT, check=True, timeout=120)


def test_close_ends_a_thread_whose_start_was_interrupted(monkeypatch: pytest.MonkeyPatch) -> None:
    """The next call starts a second renewal thread, and each wakeup reaches only one of them."""
    threads: list[threading.Thread] = []
    start = threading.Thread.start
    wait = Wakeup.wait
    is_waiting = threading.Semaphore(0)

    def start_and_interrupt_once(thread: threading.Thread) -> None:
        start(thread)
        threads.append(thread)
        if len(threads) == 1:
            raise KeyboardInterrupt

    def report_and_wait(wakeup: Wakeup, timeout_s: float) -> None:
        is_waiting.release()
        wait(wakeup, timeout_s)

    monkeypatch.setattr(Wakeup, "wait", report_and_wait)
    session = LockSession(Mock(), "test")
    with monkeypatch.context() as patch:
        patch.setattr(threading.Thread, "start", start_and_interrupt_once)
        with pytest.raises(KeyboardInterrupt):
            session.enqueue([])
        session.enqueue([])
    assert all(is_waiting.acquire(timeout=30) for _ in threads)
    session.close()
    for thread in threads:
        thread.join(10)
    assert [thread.is_alive() for thread in threads] == [False, False]
