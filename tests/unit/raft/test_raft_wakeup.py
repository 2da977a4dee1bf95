"""Tests for Wakeup, a cross-thread signal that ends one wait."""

from __future__ import annotations

import os
import threading

import pytest

from heroctl_core.raft.requests.calls import Wakeup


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
