"""A node frees the memory of changes once every destination has them, and no earlier."""

from __future__ import annotations

from pathlib import Path

import pytest

from heroctl_core.errors import StorageUnavailable
from heroctl_core.state import journal
from heroctl_core.state.machine import RestoredState
from tests.harness.backups.continuous_node import (
    ContinuousNode,
    is_snapshot_requested,
    put,
    read_fingerprints,
    store_first_backup,
)


@pytest.fixture
def node(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> ContinuousNode:
    monkeypatch.setattr(journal, "KEPT_BYTES", 0)
    monkeypatch.setattr(journal, "_STEP_BYTES", 1)
    node = ContinuousNode(tmp_path)
    store_first_backup(node)
    return node


def list_held_keys(node: ContinuousNode) -> list[str]:
    events = node.node.replicator.machine.ensure_journal().read_after(0).events
    return [key for _, _, key, _, _ in events]


def test_new_leader_continues_the_chain_after_a_release(
    node: ContinuousNode, tmp_path: Path
) -> None:
    put(node, "c", "d", "e")
    node.advance(60)
    put(node, "f")
    node.advance()
    assert list_held_keys(node) == ["f"], "its upload is not on record yet"
    put(node, "g")
    node.spool.drop(lambda _: True)
    node.begin()
    node.advance()
    node.advance(60)
    assert list_held_keys(node) == [] and not is_snapshot_requested(node)
    assert node.get_lag().waiting_since_ms is None
    expected = read_fingerprints(node.node.replicator.machine.view())
    assert node.restore_fingerprints("far", tmp_path) == expected


def test_changes_stay_until_the_last_destination_has_them(node: ContinuousNode) -> None:
    def refuse(*_: object) -> None:
        raise StorageUnavailable("far: no response")

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(node.changes["far"], "put_bytes", refuse)
        put(node, "c")
        node.advance(60)
        node.advance(60)
        assert list_held_keys(node) == ["c"]
    node.advance(3600)
    node.advance(60)
    assert list_held_keys(node) == []


def test_follower_releases_recorded_changes(node: ContinuousNode) -> None:
    put(node, "c")
    node.advance(60)
    node.begin()  # Until its first flush, the writer acts as on a follower.
    assert list_held_keys(node) == ["c"]
    node.segment_writer.run_maintenance()
    assert list_held_keys(node) == []


@pytest.mark.parametrize(
    ("is_catching_up", "is_restored", "held"),
    [(True, False, ["d"]), (True, True, ["c", "d"]), (False, False, ["c", "d"])],
)
def test_writes_release_changes_only_while_catching_up_without_a_restore(
    node, is_catching_up, is_restored, held
):
    put(node, "c")
    node.advance(60)
    machine = node.node.replicator.machine
    machine.is_incomplete = is_catching_up
    if is_restored:
        machine.restored = RestoredState(machine.view(), node.clock.time_ms(), machine.audit.head())
    put(node, "d")
    assert list_held_keys(node) == held
