"""A destination in the simulation of automatic recovery.

The sign of life and the names of snapshots are real. A backup's content is only a `StoredState`.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from heroctl_core.backup.inventory.catalog import Location
from heroctl_core.backup.naming.names import build_archive_name
from heroctl_core.base.clock import Clock
from heroctl_core.errors import PermissionMissing, StorageUnavailable
from heroctl_core.recovery.automatic.sign_of_life import SIGN_BYTES_MAX, build_sign_name
from heroctl_core.recovery.facts import Claim, TimelineEnd
from heroctl_core.recovery.planning.confirmation_rules import DestinationListing
from heroctl_core.values.timeline_ids import Lineage, list_ancestry

from ...in_memory.memory_storage import MemoryStorage
from ..outages import intercept_requests

CLUSTER: Final = "sim"
SIGN: Final = build_sign_name(CLUSTER)
OUTAGE_HINT: Final = "check that it is reachable"


@dataclass(frozen=True, slots=True)
class StoredState:
    """The end of one timeline at a destination."""

    cluster_id: str
    lineage: Lineage
    revision: int
    time_ms: int
    key_id: str
    is_damaged: bool = False

    @property
    def timeline(self) -> str:
        return list_ancestry(self.cluster_id, self.lineage)[-1]

    @property
    def position(self) -> tuple[int, int]:
        return self.lineage[-1][0], self.revision


class Bucket:
    """A destination that can be unreachable or write-only.

    Attributes:
        used_since_s: When the first of its present snapshots or signs was stored.
        signed_s: When the sign was last overwritten.
    """

    def __init__(self, name: str, clock: Clock, *, is_write_only: bool = False) -> None:
        self.name = name
        self.is_write_only = is_write_only
        self.is_down = False
        self.states: dict[str, StoredState] = {}
        self.claims: list[Claim] = []
        self.used_since_s: float | None = None
        self.signed_s: float | None = None
        self.sign_uploads = 0
        self._clock = clock
        self._snapshots = MemoryStorage(name, clock)
        self._signs = MemoryStorage(name, clock)
        self.location = Location(
            intercept_requests(self._snapshots, self._receive_request),
            claims=intercept_requests(self._signs, self._receive_request),
        )

    def _receive_request(self, operation: str, name: str) -> None:
        if self.is_down:
            raise StorageUnavailable(f"{self.name}: 503 Service Unavailable", hint=OUTAGE_HINT)
        if operation == "put_bytes" and name == SIGN:
            self.signed_s = self._clock.monotonic_s()
            self.sign_uploads += 1
            self._record_use()
        elif operation != "put_bytes" and self.is_write_only:
            raise PermissionMissing(f"{self.name}: access denied")

    def _record_use(self) -> None:
        if self.used_since_s is None:
            self.used_since_s = self._clock.monotonic_s()

    def store(self, state: StoredState) -> None:
        """Store a timeline's first snapshot or its next changes, unless there is an outage."""
        if self.is_down:
            return
        if state.timeline not in self.states:
            generation, revision = state.position
            name = build_archive_name(
                CLUSTER, state.cluster_id, generation, revision, state.time_ms, "0" * 8
            )
            self._snapshots.put_bytes(name, b"")
        self.states[state.timeline] = state
        self._record_use()

    def read_sign(self) -> bytes:
        return self._signs.read_start(SIGN, SIGN_BYTES_MAX)

    def delete_sign(self) -> None:
        self._signs.delete(SIGN)
        if not self.states:
            self.used_since_s = None

    def list_ends(self) -> tuple[TimelineEnd, ...]:
        return tuple(
            TimelineEnd(*state.position, state.time_ms, state.timeline, self.name)
            for state in self.states.values()
        )

    def list_for_confirmation(self) -> DestinationListing:
        if self.is_down:
            return DestinationListing(self.name, problem=f"{self.name}: 503 Service Unavailable")
        if self.is_write_only:
            return DestinationListing(self.name, problem=f"{self.name}: denied", is_skipped=True)
        return DestinationListing(self.name, ends=self.list_ends(), claims=tuple(self.claims))
