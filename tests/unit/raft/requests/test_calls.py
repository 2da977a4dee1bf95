"""The engine's call queue, its cross-thread wakeup, and cleanup after a fork."""

from __future__ import annotations

import os
import threading

import pytest

from heroctl_core.base.threads import forks
from heroctl_core.errors import NodeFault
from heroctl_core.raft.requests.calls import EngineCallQueue, Wakeup


def test_call_returns_or_raises_when_the_engine_runs_it() -> None:
    woken: list[None] = []
    calls = EngineCallQueue(lambda: woken.append(None))
    given = calls.submit(lambda: 7)
    raised = calls.submit(lambda: 1 // 0)
    assert len(woken) == 2 and not given.done()
    calls.run_pending()
    assert given.result(0) == 7
    assert isinstance(raised.exception(0), ZeroDivisionError)


def test_cancelled_call_is_not_run() -> None:
    calls = EngineCallQueue(lambda: None)
    ran = list[int]()
    given_up = calls.submit(lambda: ran.append(1))
    assert given_up.cancel()
    calls.run_pending()
    assert ran == []


def test_pending_and_later_calls_fail_after_close() -> None:
    calls = EngineCallQueue(lambda: None)
    waits = calls.submit(lambda: 7)
    calls.close(lambda: NodeFault("stopped"))
    late = calls.submit(lambda: 7)
    for call in (waits, late):
        with pytest.raises(NodeFault, match="stopped"):
            call.result(0)


@pytest.mark.process
def test_fork_cleanup_runs_only_in_the_child() -> None:

    reset_pids: list[int] = []

    class Engine:
        def reset_after_fork(self) -> None:
            reset_pids.append(os.getpid())

    engine = Engine()
    forks.register_fork_cleanup(engine)
    child = os.fork()
    if child == 0:
        os._exit(7 if reset_pids == [os.getpid()] else 1)
    _, status = os.waitpid(child, 0)
    assert os.waitstatus_to_exitcode(status) == 7
    assert reset_pids == []


def test_repeated_sets_end_one_wait() -> None:
    wakeup = Wakeup()
    assert not wakeup.wait()
    wakeup.set()
    wakeup.set()
    assert wakeup.wait()
    assert not wakeup.wait()
    wakeup.set()
    assert wakeup.wait()
    wakeup.close()


def test_set_from_another_thread_ends_the_wait() -> None:
    wakeup = Wakeup()
    for _ in range(200):
        setter = threading.Thread(target=wakeup.set)
        setter.start()
        assert wakeup.wait(10.0)
        setter.join()
    wakeup.close()


def test_set_after_close_does_nothing() -> None:
    wakeup = Wakeup()
    wakeup.close()
    wakeup.close()
    wakeup.set()
    assert not wakeup._is_set


def test_set_is_reentrant_from_a_signal_handler(monkeypatch: pytest.MonkeyPatch) -> None:
    wakeup = Wakeup()
    write = os.eventfd_write

    def interrupted(fd: int, value: int) -> None:
        write(fd, value)
        monkeypatch.undo()
        assert wakeup.wait(10.0)
        wakeup.set()

    monkeypatch.setattr(os, "eventfd_write", interrupted)
    setter = threading.Thread(target=wakeup.set, daemon=True)
    setter.start()
    setter.join(10.0)
    assert not setter.is_alive()
    assert wakeup.wait()
    wakeup.close()
