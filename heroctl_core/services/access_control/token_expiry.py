"""Decide which tokens deserve a warning before they expire, and how long expired ones are kept."""

from __future__ import annotations

from typing import Final

from ...base.clock import DAY_MS
from ..reads import Fields

# Both have some slack, because a client may compute "a week" or "a day" with its own clock.
_SHORT_LIFE_MS: Final = 8 * DAY_MS
_SHORT_RENEWAL_MS: Final = DAY_MS + 3_600_000

_SHORT_LIVED_RETENTION_MS: Final = DAY_MS
_LONG_LIVED_RETENTION_MS: Final = 30 * DAY_MS  # Until then, an operator can still extend it.


def is_long_lived(token: Fields) -> bool:
    """Check whether a token lasts over a week, and is not merely renewed from day to day."""
    life_ms: int = token["expires_ms"] - token["created_ms"]
    validity_ms: int = token["expires_ms"] - token["modified_ms"]
    if validity_ms >= _SHORT_RENEWAL_MS:
        return life_ms >= _SHORT_LIFE_MS
    # If writes are rare, one on the last day is an edit, not a daily renewal.
    write_count: int = token["version"]
    return validity_ms > 0 and life_ms >= write_count * _SHORT_LIFE_MS


def compute_deletion_ms(token: Fields) -> int:
    """Return the time from which the leader deletes an expired token."""
    expires_ms: int = token["expires_ms"]
    if is_long_lived(token):
        return expires_ms + _LONG_LIVED_RETENTION_MS
    return expires_ms + _SHORT_LIVED_RETENTION_MS
