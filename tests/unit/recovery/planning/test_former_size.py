"""The size that a restored cluster may grow back to without an alert."""

from __future__ import annotations

import pytest

from heroctl_core.services.backup_records.record_types import EXPECTED_FOR_MS, FormerSize


@pytest.mark.parametrize(
    ("members", "peers", "expected"), [(1, 0, 1), (5, 2, 5), (None, 4, 5), (None, 0, 3)]
)
def test_members_are_expected_for_a_week(members: int | None, peers: int, expected: int) -> None:
    size = FormerSize(members, restored_ms=1000)
    assert size.count_expected_members(peers, 1000 + EXPECTED_FOR_MS) == expected
    assert size.count_expected_members(peers, 1001 + EXPECTED_FOR_MS) == 0
