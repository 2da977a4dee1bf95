"""Tests for the lag that a node reports for each destination."""

from __future__ import annotations

from pathlib import Path

import pytest

from heroctl_core.errors import StorageUnavailable
from tests.harness.backups.continuous_node import ContinuousNode, put, store_first_backup


@pytest.fixture
def node(tmp_path: Path) -> ContinuousNode:
    return ContinuousNode(tmp_path)


def test_lag_is_the_age_of_the_oldest_unsent_change(node: ContinuousNode) -> None:
    put(node, "a")
    made_ms = node.clock.time_ms()
    node.advance()
    assert node.get_lag().sent_ms == 0, "no snapshot, so segments are of no use"
    node.save()
    node.advance()
    assert node.get_lag().waiting_since_ms is None
    node.clock.advance(1)
    put(node, "b")
    lost_ms = node.clock.time_ms()
    node.advance(4)
    assert node.get_lag().waiting_since_ms == lost_ms > made_ms
    assert node.get_lag().seconds_at(node.clock.time_ms()) == 4
    node.advance(6)
    assert node.get_lag().waiting_since_ms is None
    assert node.get_lag().sent_revision == node.ranges()[-1][1]


def test_write_counts_as_missing_before_the_next_update(node: ContinuousNode) -> None:
    def list_behind():
        now_ms = node.node.replicator.time_ms()
        lags = node.segment_writer.lag_tracker.get_current_lags()
        return {lag.destination for lag in lags if lag.seconds_at(now_ms)}

    node.node.settings.put("first", 1)
    node.advance()
    node.save()
    node.advance()
    assert list_behind() == set()
    node.node.settings.put("second", 2)
    assert list_behind() == {"near", "far"}
    node.advance()
    assert list_behind() == set()


def test_former_leader_stops_reporting_its_upload_failure(node: ContinuousNode) -> None:
    store_first_backup(node)
    node.changes["near"].failures["put"] = StorageUnavailable("near: 503")
    put(node, "c")
    node.advance()
    assert any(lag.problem for lag in node.segment_writer.lag_tracker.lags)
    node.node.replicator.go_read_only()
    node.advance()
    assert not any(lag.problem for lag in node.segment_writer.lag_tracker.lags)
