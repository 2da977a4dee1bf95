"""A destination counts as write-only only if it accepts an upload."""

from __future__ import annotations

import pytest

from heroctl_core.backup.inventory.catalog import Location
from heroctl_core.errors import PermissionMissing, RecoveryError
from heroctl_core.recovery.applying.confirmation import ClaimDestination, ConfirmationAttempt
from heroctl_core.recovery.automatic.destinations import read_destinations
from heroctl_core.recovery.automatic.observations import DestinationReading
from heroctl_core.recovery.planning.confirmation_rules import RestoredTimeline
from tests.harness.in_memory.memory_storage import MemoryStorage
from tests.harness.simulation.outages import intercept_requests


class Bucket:
    """A bucket that allows only uploads, until a test changes that."""

    def __init__(self) -> None:
        self.allowed = {"put_bytes"}
        self.allowed_after_upload: set[str] = set()
        self.forbids_overwrites = False
        self.uploads: list[str] = []
        self.storage = intercept_requests(MemoryStorage("far"), self._receive_request)
        self.restart_node()

    def restart_node(self) -> None:
        self.location = Location(self.storage, claims=self.storage)

    def _receive_request(self, operation: str, name: str) -> None:
        if operation not in self.allowed or (self.forbids_overwrites and name in self.uploads):
            raise PermissionMissing("far: 401 Unauthorized")
        if operation == "put_bytes":
            self.uploads.append(name)
            self.allowed |= self.allowed_after_upload

    def read(self) -> DestinationReading:
        return read_destinations([self.location], "shop", [])[0]

    def open_attempt(self) -> ConfirmationAttempt:
        near = MemoryStorage("near")
        destinations = [
            ClaimDestination(self.location, self.storage, is_offsite=True),
            ClaimDestination(Location(near), near),
        ]
        own = RestoredTimeline("shop", "c" * 32, ((1, "a"), (2, "b")), 0, {})
        return ConfirmationAttempt(own, destinations, [], is_attended=False, skips_write_only=True)


def test_key_that_is_denied_everything_is_not_write_only() -> None:
    bucket = Bucket()
    bucket.allowed.clear()
    reading = bucket.read()
    assert not reading.is_write_only
    assert "401 Unauthorized; uploads are denied too" in str(reading.error)


def test_denial_that_ends_before_the_probe_is_not_write_only() -> None:
    bucket = Bucket()
    bucket.allowed_after_upload = {"list", "read_start"}
    assert bucket.read() == DestinationReading("far")


def test_successful_read_ends_the_classification() -> None:
    bucket = Bucket()
    assert bucket.read().is_write_only
    bucket.allowed = {"list", "read_start"}
    assert bucket.read().error is None
    bucket.allowed.clear()
    assert not bucket.read().is_write_only


@pytest.mark.parametrize("forbids_overwrites", [False, True])
def test_node_uploads_one_probe_however_long_it_waits(*, forbids_overwrites: bool) -> None:
    bucket = Bucket()
    bucket.forbids_overwrites = forbids_overwrites
    for _ in range(2):
        bucket.restart_node()
        assert all(bucket.read().is_write_only for _ in range(5))
    assert len(bucket.uploads) == 2
    assert len(set(bucket.uploads)) == (2 if forbids_overwrites else 1)


def test_confirmation_skips_only_a_destination_that_accepts_uploads() -> None:
    bucket = Bucket()
    attempt = bucket.open_attempt()
    assert len(attempt.check()) == 1
    bucket.allowed.clear()
    attempt.publish()
    for refused in (attempt, bucket.open_attempt()):
        with pytest.raises(RecoveryError, match="a second recovery cannot be ruled out"):
            refused.check()
