"""Yielding the GIL during long work, suspending garbage collection, and sharing one heap."""

from __future__ import annotations

import gc
import platform
import subprocess
import sys
from functools import partial

import pytest

from heroctl_core.base import interpreter
from tests.harness.clock import patch_time


def test_adaptive_pause_sleeps_more_while_others_are_busy(monkeypatch: pytest.MonkeyPatch) -> None:
    sleeps: list[float] = []
    patch_time(monkeypatch, interpreter, sleep=sleeps.append)
    revision = 0
    pause = interpreter.AdaptivePause(lambda: revision)
    for _ in range(80):
        pause()
    assert len(sleeps) == 5
    sleeps.clear()
    for revision in range(1, 41):  # noqa: B007 – the pause looks at it
        pause()
        pause()
    assert len(sleeps) == 80
    assert min(sleeps) >= 0.0001
    for _ in range(80):
        pause()
    assert len(sleeps) == 80 + 14 + 5


def test_gc_is_reenabled_after_an_error() -> None:
    with pytest.raises(LookupError), interpreter.suspend_gc():
        assert not gc.isenabled()
        raise LookupError
    assert gc.isenabled()


def test_gc_stays_disabled_until_the_outer_block_ends() -> None:
    with interpreter.suspend_gc():
        with interpreter.suspend_gc():
            pass
        assert not gc.isenabled()
    assert gc.isenabled()


def test_gc_stays_enabled_if_another_thread_ends_its_block_meanwhile(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The other block ends right after this one has found the collector disabled."""
    try:
        with monkeypatch.context() as patch:
            patch.setattr(gc, "isenabled", lambda: False)
            with interpreter.suspend_gc():
                pass
        assert gc.isenabled()
    finally:
        gc.enable()


def test_suspending_gc_neither_freezes_nor_unfreezes_objects(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    calls: list[str] = []
    monkeypatch.setattr(gc, "freeze", lambda: calls.append("freeze"))
    monkeypatch.setattr(gc, "unfreeze", lambda: calls.append("unfreeze"))
    for frozen_count, expected in ((1, []), (0, ["freeze", "unfreeze"])):
        monkeypatch.setattr(gc, "get_freeze_count", partial(int, frozen_count))
        with interpreter.suspend_gc():
            objects = [[] for _ in range(10_000)]
        assert calls == expected
        del objects


def test_short_suspension_of_gc_does_not_visit_the_frozen_heap(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    calls: list[str] = []
    monkeypatch.setattr(gc, "get_freeze_count", lambda: calls.append("count") or 1)
    with interpreter.suspend_gc():
        pass
    assert calls == []


def test_switch_interval_is_short_only_while_the_raft_thread_is_starved() -> None:
    original_s = sys.getswitchinterval()
    priority = interpreter.GilPriority()
    try:
        sys.setswitchinterval(0.004)
        priority.record_lag(0.02, 0.0)
        assert sys.getswitchinterval() == pytest.approx(0.004)
        for lag_s, now_s in ((0.2, 1.0), (0.2, 2.0), (0.02, 6.0), (0.0, 10.0)):
            priority.record_lag(lag_s, now_s)
            assert sys.getswitchinterval() == pytest.approx(interpreter.SWITCH_INTERVAL_S, rel=0.05)
        priority.record_lag(0.0, 12.0)
        assert sys.getswitchinterval() == pytest.approx(0.004)
        priority.record_lag(0.2, 13.0)
        sys.setswitchinterval(0.002)
        priority.restore()
        assert sys.getswitchinterval() == pytest.approx(0.002)
    finally:
        sys.setswitchinterval(original_s)


def test_application_keeps_the_short_interval_that_it_chose_while_the_node_was_starved() -> None:
    original_s = sys.getswitchinterval()
    priority = interpreter.GilPriority()
    try:
        sys.setswitchinterval(0.004)
        priority.record_lag(0.2, 0.0)
        interpreter.let_threads_alternate()
        priority.record_lag(0.0, 10.0)
        assert sys.getswitchinterval() == pytest.approx(interpreter.SWITCH_INTERVAL_S)
    finally:
        sys.setswitchinterval(original_s)


PROGRAM = """
import ctypes, threading
from heroctl_core.base.interpreter import dedicate_process
dedicate_process()
thread = threading.Thread(target=bytearray, args=[10_000])
thread.start()
thread.join()
ctypes.CDLL(None).malloc_stats()
"""


@pytest.mark.process
@pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="only glibc has arenas")
def test_one_arena_unless_the_operator_sets_a_number(monkeypatch: pytest.MonkeyPatch) -> None:
    def count_arenas() -> int:
        result = subprocess.run([sys.executable, "-c", PROGRAM], capture_output=True, check=True)
        return result.stderr.count(b"Arena ")

    monkeypatch.delenv("MALLOC_ARENA_MAX", raising=False)
    assert count_arenas() == 1
    monkeypatch.setenv("MALLOC_ARENA_MAX", "2")
    assert count_arenas() == 2
