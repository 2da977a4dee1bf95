"""The results that take long to compute, and when the backups page asks for them again."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from threading import Lock
from typing import Final, Generic, TypeVar

from heroctl_core.base.clock import SystemClock, rfc3339
from heroctl_core.errors import HeroctlError
from heroctl_core.responses.cluster import StatusJson

K = TypeVar("K")
T = TypeVar("T")

_ATTEMPTS_MAX: Final = 32
_PAUSE_MIN_MS: Final = 10_000
_PAUSE_PER_COST: Final = 10  # An open page keeps a node busy for less than a tenth of the time.


@dataclass(frozen=True, slots=True)
class Attempt(Generic[T]):
    """One computation. If it failed, `value` is None and `error` is the reason.

    `history` and `term` are those of the cluster when it started.
    """

    value: T | None
    error: str
    started_ms: int
    ended_ms: int
    history: tuple[str, int, int]
    term: int

    @property
    def started_at(self) -> str:
        """The start in RFC 3339."""
        return rfc3339(self.started_ms)

    @property
    def pause_ms(self) -> int:
        """The time for which an open page leaves the node alone after this attempt."""
        return max(_PAUSE_MIN_MS, _PAUSE_PER_COST * (self.ended_ms - self.started_ms))

    def is_pause_over(self, now_ms: int) -> bool:
        """Check whether an open page may repeat the computation by itself."""
        return abs(now_ms - self.ended_ms) >= self.pause_ms  # The clock may have been set back.

    def is_worth_showing(self, status: StatusJson, now_ms: int) -> bool:
        """Check that no restore has happened since, and that a failure may still apply.

        A failure outlasts its pause, so that an open page shows it while it tries again.
        """
        if self.history != _identify_history(status):
            return False
        is_recent = abs(now_ms - self.ended_ms) < 2 * self.pause_ms
        return self.value is not None or (is_recent and self.term == status["term"])


def _identify_history(status: StatusJson) -> tuple[str, int, int]:
    """Return what every restore changes. Revisions are comparable only while it stays the same."""
    return status["cluster_id"], status["generation"], status["epoch"]


def is_wanted(demand: str | None, *, is_due: bool) -> bool:
    """Check whether a query parameter asks for a computation now.

    An open page sends `due`, which waits for the pause, because another tab may have been first.
    """
    return is_due if demand == "due" else demand is not None


class AttemptCache(Generic[K, T]):
    """A thread-safe store of the last attempt for each of the most recent keys."""

    def __init__(self) -> None:
        self._computing = Lock()
        self._attempts: dict[K, Attempt[T]] = {}

    def get(self, key: K, status: StatusJson, now_ms: int) -> Attempt[T] | None:
        """Return the last attempt if it is worth showing. This never waits for a computation."""
        attempt = self._attempts.get(key)
        return attempt if attempt and attempt.is_worth_showing(status, now_ms) else None

    def compute(self, key: K, status: StatusJson, work: Callable[[], T]) -> None:
        """Store the outcome of `work`. Only one runs at a time, and callers of one key share it."""
        before = self._attempts.get(key)
        with self._computing:
            if self._attempts.get(key) is not before:
                return
            clock = SystemClock()
            started_ms = clock.time_ms()
            value: T | None = None
            reason = ""
            try:
                value = work()
            except HeroctlError as error:
                reason = error.message
            history = _identify_history(status)
            attempt = Attempt(value, reason, started_ms, clock.time_ms(), history, status["term"])
            others = [item for item in self._attempts.items() if item[0] != key]
            self._attempts = dict([*others, (key, attempt)][-_ATTEMPTS_MAX:])
