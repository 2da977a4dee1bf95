"""What somebody hears who saves a snapshot of a node that is not well."""

from __future__ import annotations

from concurrent.futures import Future
from pathlib import Path
from typing import Any

import pytest

from heroctl_core.backup import save
from heroctl_core.errors import NotApplied
from heroctl_core.state.extensions import Extension
from tests.harness.memory_node import MemoryNode


def test_a_hook_that_fails_before_the_save_is_named(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Also to an operator, who would read of a defect of the server; nothing was saved."""
    node = MemoryNode(tmp_path)
    hooked = Extension("hooked", lambda *_: {}, before_save=lambda: {}["flushed"])
    monkeypatch.setattr(node.snapshot, "_extensions", [hooked])
    with pytest.raises(NotApplied, match=r"hook of extension hooked failed: KeyError\('flushed'"):
        node.snapshot.save(tmp_path / "snap.tar.gz")
    assert not (tmp_path / "snap.tar.gz").exists()


def test_an_engine_that_hangs_is_named(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """As for a read: nothing was saved, and another node may do it."""
    monkeypatch.setattr(save, "_CALL_TIMEOUT_S", 0.01)
    node = MemoryNode(tmp_path)

    def hang(_: object) -> Future[Any]:
        return Future()

    monkeypatch.setattr(node.replicator, "call", hang)
    with pytest.raises(NotApplied, match="engine did not respond"):
        node.snapshot.save(tmp_path / "snap.tar.gz")
