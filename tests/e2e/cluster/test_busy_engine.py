"""The engine's periodic work runs even if the engine never waits."""

from __future__ import annotations

import sys
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest

from heroctl_core import ControlPlane, Mode
from heroctl_core.base import interpreter
from heroctl_core.crypto.keys import generate_key_file
from heroctl_core.raft import runtime
from heroctl_core.raft.network.transport import Transport
from tests.harness.polling import wait


class BusyTransport(Transport):
    """A transport whose `poll` always returns at once, as it does under steady load."""

    def poll(self, timeout_s: float, *, callers_first: bool = False) -> None:
        self.wake()
        super().poll(timeout_s, callers_first=callers_first)


@pytest.fixture
def plane(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[ControlPlane]:
    monkeypatch.setattr(runtime, "Transport", BusyTransport)
    generate_key_file(tmp_path / "key")
    with ControlPlane.open(data_dir=tmp_path / "data", key_file=tmp_path / "key") as opened:
        opened.jobs.put("web", {})
        yield opened


def test_lost_file_is_noticed(plane: ControlPlane, tmp_path: Path) -> None:
    (tmp_path / "data" / "CURRENT").unlink()
    wait(lambda: plane.status().mode is Mode.READ_ONLY)


def test_commit_index_is_stored(plane: ControlPlane) -> None:
    node = plane._runtime.node
    assert node is not None
    wait(lambda: not node.log.has_unsynced_commit)


def test_switch_interval_is_restored_without_another_delay(
    plane: ControlPlane, monkeypatch: pytest.MonkeyPatch
) -> None:
    engine = plane._runtime
    monkeypatch.setattr(interpreter, "_CALM_S", 0.0)
    monkeypatch.setattr(engine, "_recover_from_delay", lambda *_: None)
    is_restored = threading.Event()
    monkeypatch.setattr(sys, "getswitchinterval", lambda: 0.005)
    monkeypatch.setattr(sys, "setswitchinterval", lambda s: s == 0.005 and is_restored.set())
    engine.call(lambda: engine._gil_priority.record_lag(1.0, 0.0)).result()
    wait(is_restored.is_set)
