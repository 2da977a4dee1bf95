"""After a deploy, retention trusts a listed snapshot only if its record has no verdict."""

import pytest

from heroctl_core.backup.inventory.evicted import has_verdict
from heroctl_core.services.backup_records.backup_records import Archive, Copy, CopyState

UNVERIFIED = Copy(CopyState.UNVERIFIED, 1)


@pytest.mark.parametrize(
    ("run", "copies", "expected"),
    [
        (None, {"far": UNVERIFIED}, False),
        (None, {"near": UNVERIFIED}, False),
        (None, {"far": Copy(CopyState.UNVERIFIED, 1, error="wrong digest")}, True),
        (None, {"far": Copy(CopyState.FAILED, 1)}, True),
        ("own run", {"far": UNVERIFIED}, True),
    ],
)
def test_only_an_adopted_snapshot_without_an_error_has_no_verdict(run, copies, expected):
    archive = Archive("a", "id", 1, 1, 1, 1000, "00", run=run, copies=copies)
    assert has_verdict(archive, "far") is expected
