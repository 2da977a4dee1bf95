"""The table of request outcomes, as a Raft snapshot captures it."""

from __future__ import annotations

import pytest

from heroctl_core import limits
from heroctl_core.state.outcome import Applied, Outcome, Rejected, StoredResult
from heroctl_core.state.requests import RequestTable

NOW_MS = 1_700_000_000_000
OLD_ID = b"o" * 16


@pytest.mark.parametrize(
    ("outcome", "result"),
    [
        (Applied(1), None),
        (Applied(1, b"result"), b"result"),
        (Applied(1, False), False),
        (Rejected("conflict", "job web already exists", 1), None),
    ],
    ids=["applied", "with result", "result evicted", "rejected"],
)
def test_copy_keeps_an_outcome_that_the_original_evicts(
    outcome: Outcome, result: StoredResult
) -> None:
    """Another thread writes the copy to a Raft snapshot while commands are being applied."""
    table = RequestTable()
    table.store_result(OLD_ID, result)
    table.record(OLD_ID, NOW_MS, NOW_MS, outcome)
    captured = table.to_bytes()
    copy = table.copy()
    later_ms = NOW_MS + limits.REQUEST_AGE_MS + 1
    table.record(b"n" * 16, later_ms, later_ms, Applied(2))
    assert table.get_outcome(OLD_ID) is None
    assert copy.get_outcome(OLD_ID) == outcome
    assert copy.to_bytes() == captured
