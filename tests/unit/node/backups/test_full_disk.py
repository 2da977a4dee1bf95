"""Tests for the choice and the pace of handovers from a leader with a full disk."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from typing import cast

import pytest

from heroctl_core.limits import MIB
from heroctl_core.node.backups import full_disk
from heroctl_core.node.backups.full_disk import FullDiskHandover, choose_successor
from heroctl_core.node.monitoring.self_metrics import DISK_FREE_SERIES
from heroctl_core.node.parts import NodeParts
from heroctl_core.raft.interface import Member
from heroctl_core.values.rows import MetricSeries
from tests.harness.in_memory.memory_node import MemoryNode

NOW_MS = 1_000_000
A = Member("a", "a", "", voter=True, connected=True)
B = Member("b", "b", "", voter=True, connected=True)


def make_sample(node: str, free_mib: int, age_ms: int = 0) -> MetricSeries:
    return MetricSeries(DISK_FREE_SERIES, {"node": node}, (), 0, NOW_MS - age_ms, free_mib * MIB)


@pytest.mark.parametrize(("free_mib", "successor"), [(84, None), (85, "a")])
def test_successor_needs_twice_the_space_and_a_margin(free_mib: int, successor: str | None) -> None:
    assert choose_successor([A], [make_sample("a", free_mib)], 10 * MIB, NOW_MS) == successor


def test_voter_with_the_most_space_is_chosen() -> None:
    series = [make_sample("a", 100), make_sample("b", 200)]
    assert choose_successor([A, B], series, 0, NOW_MS) == "b"


@pytest.mark.parametrize("change", [{"voter": False}, {"connected": False}, {"leads": True}])
def test_only_another_connected_voter_is_chosen(change: dict[str, bool]) -> None:
    series = [make_sample("a", 100), make_sample("b", 200)]
    assert choose_successor([A, replace(B, **change)], series, 0, NOW_MS) == "a"


def test_voter_without_a_recent_sample_is_not_chosen() -> None:
    assert choose_successor([A, B], [make_sample("a", 100, age_ms=200_000)], 0, NOW_MS) is None


@pytest.mark.parametrize(("has_failed", "counts"), [(True, [1, 1, 2]), (False, [0, 0, 0])])
def test_leader_hands_over_only_after_a_failed_write_and_once_in_two_minutes(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, has_failed: bool, counts: list[int]
) -> None:
    """Outdated samples of the free space would otherwise cause one handover after another."""
    node = MemoryNode(tmp_path)
    transfers: list[str] = []
    clock = SimpleNamespace(monotonic_s=lambda: now_s)
    members = SimpleNamespace(transfer_leader=lambda name, actor: transfers.append(name))
    parts = SimpleNamespace(
        runtime=node.replicator,
        clock=clock,
        backup_health=SimpleNamespace(has_failed_local_write=has_failed),
        data_dir=SimpleNamespace(path=tmp_path),
        catalogue=SimpleNamespace(metrics=node.metrics, members=members),
    )
    monkeypatch.setattr(full_disk, "choose_successor", lambda *_: "a")
    handover = FullDiskHandover(cast(NodeParts, parts))
    for now_s, count in zip((1, 120, 121), counts, strict=True):
        handover.hand_over_if_needed()
        assert len(transfers) == count, now_s
