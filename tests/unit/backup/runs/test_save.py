"""Tests for errors when saving a snapshot of an unhealthy node."""

from __future__ import annotations

from concurrent.futures import Future
from pathlib import Path
from typing import Any

import pytest

from heroctl_core.backup.runs import save
from heroctl_core.errors import NotApplied
from heroctl_core.state.extensions import Extension
from tests.harness.in_memory.memory_node import MemoryNode, build_save_hooks


def test_failing_before_save_hook_is_named(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    node = MemoryNode(tmp_path)
    hooked = Extension("hooked", lambda *_: {}, before_save=lambda: {}["flushed"])
    monkeypatch.setattr(node.snapshot, "_hooks", build_save_hooks(node, hooked))
    with pytest.raises(NotApplied, match=r"hook of extension hooked failed: KeyError\('flushed'"):
        node.snapshot.save(tmp_path / "snap.tar.gz")
    assert not (tmp_path / "snap.tar.gz").exists()


def test_hanging_engine_is_named(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(save, "_CALL_TIMEOUT_S", 0.01)
    node = MemoryNode(tmp_path)

    def hang(_: object) -> Future[Any]:
        return Future()

    monkeypatch.setattr(node.replicator, "call", hang)
    with pytest.raises(NotApplied, match="engine did not respond"):
        node.snapshot.save(tmp_path / "snap.tar.gz")
