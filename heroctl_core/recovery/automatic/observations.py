"""What an empty node has seen at the destinations. This module is pure."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final

from ...errors import HeroctlError, PermissionMissing
from .sign_of_life import SignOfLife

# A longer time between two readings does not count as silence. The node may have been paused, or
# its request retried, during an outage that also kept the old cluster from writing.
_READING_GAP_MAX_S: Final = 15.0


@dataclass(frozen=True, slots=True)
class DestinationReading:
    """One reading of a destination.

    Attributes:
        name: The name of the destination.
        has_snapshot: Whether a snapshot of a cluster with this name was listed.
        sealed: The stored bytes of the sign of life, if any.
        sign: Their content, unless `sign_error` says why they cannot be decrypted.
        sign_error: That reason.
        error: Why the reading is incomplete.
    """

    name: str
    has_snapshot: bool = False
    sealed: bytes | None = None
    sign: SignOfLife | None = None
    sign_error: HeroctlError | None = None
    error: HeroctlError | None = None

    @property
    def is_write_only(self) -> bool:
        """Whether the credentials are not meant to read this destination."""
        return isinstance(self.error, PermissionMissing)


@dataclass(frozen=True, slots=True)
class LatestState:
    """The state that `--latest` selects, with its possible losses and the open claims."""

    timeline: str
    time_ms: int
    possible_loss: tuple[str, ...] = ()
    claimed_timelines: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class SignHistory:
    """What a series of readings says about the sign of life.

    Attributes:
        signs: The last known bytes at each destination, or None where there was no sign.
        read_s: The monotonic time of the last reading, if it was complete.
        silent_s: For how long the signs have been seen to stay the same.
        has_changed: Whether the last reading found a new sign.
    """

    signs: Mapping[str, bytes | None] = field(default_factory=dict)
    read_s: float | None = None
    silent_s: float = 0.0
    has_changed: bool = False


def list_unreadable(readings: Sequence[DestinationReading]) -> list[DestinationReading]:
    """Return the failed readings, except those of write-only destinations if another was read."""
    failed = [reading for reading in readings if reading.error is not None]
    if len(failed) == len(readings):
        return failed
    return [reading for reading in failed if not reading.is_write_only]


def record_readings(
    history: SignHistory, readings: Sequence[DestinationReading], now_s: float
) -> SignHistory:
    """Return the history after one more reading of all destinations.

    A failed reading ends the silence, because the old cluster may be unable to write there too.
    """
    known = [each for each in readings if each.error is None or each.sealed is not None]
    current = {reading.name: reading.sealed for reading in known}
    signs = {**history.signs, **current}
    # A disk that is mounted late shows the sign that the other destinations have already shown.
    has_changed = any(
        name in history.signs and sealed is not None and sealed not in history.signs.values()
        for name, sealed in current.items()
    )
    if list_unreadable(readings):
        return SignHistory(signs, has_changed=has_changed)
    if history.read_s is None or signs != history.signs:
        return SignHistory(signs, now_s, has_changed=has_changed)
    gap_s = min(now_s - history.read_s, _READING_GAP_MAX_S)
    return SignHistory(signs, now_s, history.silent_s + gap_s)
