"""The lag that the segment writer reports between its updates."""

from __future__ import annotations

from tests.harness.backups.continuous_node import ContinuousNode


def test_write_counts_as_missing_before_the_next_update(tmp_path):
    node = ContinuousNode(tmp_path)

    def list_behind():
        now_ms = node.node.replicator.time_ms()
        lags = node.segment_writer.get_current_lags()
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
