"""Locks of real embedded members, whose leader stalls regularly."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.harness.leader_stalls import measure_leader_stalls

pytestmark = pytest.mark.long


def test_only_the_dead_holder_loses_its_lock(tmp_path: Path) -> None:
    result = measure_leader_stalls(tmp_path)
    print(result)
    assert result.freed_after_s is not None
    assert result.lost_count == 0
