"""Track state time and estimate real time from the members' clocks.

State time is the timestamp of the replicated state machine; it advances with log entries and never
decreases. Members exchange their wall clocks when they connect and every ten seconds, so a node
with a wrong clock neither moves state time as leader nor schedules work for the wrong day.

The leader's clock affects state time only within fixed bounds, because a forward jump would be
permanent: tokens would expire and retries would be rejected until real time caught up. State time
must not stand still while it is ahead either, or old and new events could not be told apart.

A node stamps its request ids with state time, not with its own clock. Otherwise evicting the ids of
a node that is a day ahead would expire every other node's requests.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import TYPE_CHECKING, Final, NamedTuple, Self

from ... import limits
from ...base.deferred import dataclass
from ..network import frame_types

if TYPE_CHECKING:
    from ..consensus.node import RaftNode

REPORT_INTERVAL_S: Final = 10.0


class TimeSample(NamedTuple):
    """The state time at one reading of the monotonic clock."""

    time_ms: int
    at_s: float


@dataclass(slots=True)
class EntryClock:
    """Assigns timestamps to the log entries of one leadership.

    When the cluster starts, the first entry uses the wall clock as is, because no better source
    exists.

    Later timestamps advance with the monotonic clock, plus at most `slack_ms`. Used slack is
    replenished over time, so a host that was suspended catches up with real time at double speed.
    If the wall clock is behind state time, time advances at half speed until they meet.
    """

    at_s: float | None = None  # Monotonic time up to which elapsed time has been counted.
    time_ms: int = 0  # Timestamp of the last entry.
    slack_ms: int = limits.LEADER_TIME_SLACK_MS

    @classmethod
    def from_last_known(cls, last_sample: TimeSample | None) -> Self:
        """Create a new leader's clock from the last known time of the replicated state.

        The clock starts with no allowance for jumping forward (`slack_ms`). Otherwise every
        election would allow another jump.
        """
        return cls() if last_sample is None else cls(last_sample.at_s, last_sample.time_ms, 0)

    def next_timestamp_ms(self, clock_ms: int, monotonic_s: float, state_ms: int) -> int:
        """Return the timestamp for the next entry, which is never before `state_ms`."""
        if self.at_s is None:
            self.at_s = monotonic_s
            self.time_ms = max(clock_ms, state_ms)
        else:
            elapsed_ms = 2 * int((monotonic_s - self.at_s) * 500)
            self.at_s += elapsed_ms / 1000  # A remainder below two milliseconds carries over.
            self.slack_ms = min(limits.LEADER_TIME_SLACK_MS, self.slack_ms + elapsed_ms)
            monotonic_ms = self.time_ms + elapsed_ms
            slow_ms = self.time_ms + elapsed_ms // 2
            bounded_clock_ms = min(clock_ms, monotonic_ms + self.slack_ms)
            self.time_ms = max(bounded_clock_ms, slow_ms, state_ms)
            jump_ms = max(0, self.time_ms - monotonic_ms)
            self.slack_ms = max(0, self.slack_ms - jump_ms)
        return self.time_ms


class StateTime:
    """Estimates state time between log entries without trusting the wall clock.

    This class is thread-safe.
    """

    __slots__ = ("_last_applied", "last_current_sample")

    def __init__(self) -> None:
        self._last_applied = (0, TimeSample(0, 0.0))  # Term and time of the last applied entry.
        # The latest sample taken while this node was an up-to-date follower or the leader.
        self.last_current_sample: TimeSample | None = None

    def record_applied_entry(self, term: int, time_ms: int, monotonic_s: float) -> None:
        self._last_applied = (term, TimeSample(time_ms, monotonic_s))

    def record_up_to_date(self, term: int) -> None:
        """Record that this node is up to date with the leader of `term`.

        If the last applied entry belongs to `term`, its timestamp is then known to be recent rather
        than replayed from an old log.
        """
        applied_term, sample = self._last_applied
        if applied_term == term:
            self.last_current_sample = sample

    def now_ms(self, term: int, monotonic_s: float) -> int | None:
        """Return the estimated state time, which lags as much as this node's log does.

        Returns None if no entry of the current term has been applied and this node has never been
        up to date with a leader.
        """
        seen_term, seen = self._last_applied
        known = seen if seen_term == term else self.last_current_sample
        return None if known is None else known.time_ms + int((monotonic_s - known.at_s) * 1000)


def estimate_real_time_ms(own_ms: int, others: Collection[int], members: int) -> int:
    """Return the best estimate of real time from the known clocks of `members` nodes.

    This is the local clock, unless it is far from the median of a majority. With an even number of
    clocks the earlier median is used, because state time can catch up but never go back.
    """
    times = sorted((own_ms, *others))
    median_ms = times[(len(times) - 1) // 2]
    is_off = abs(own_ms - median_ms) > limits.LEADER_TIME_SLACK_MS
    return median_ms if is_off and 2 * len(times) > members else own_ms


class Clocks:
    """Tracks the wall clocks of the cluster's members.

    Only `get_state_time_ms` and `get_real_time_ms` are thread-safe.
    """

    def __init__(self, node: RaftNode) -> None:
        self._node = node
        self.state = StateTime()
        # Each member's wall clock minus the local monotonic clock.
        self._offsets_ms: Mapping[str, int] = {}
        self._next_report_s = 0.0

    def get_state_time_ms(self) -> int:
        """Return the replicated state's current time in Unix milliseconds."""
        node = self._node
        now = self._node.clock.monotonic_s()
        if self._is_up_to_date(now):
            known_ms = self.state.now_ms(node.core.term, now)
            if known_ms is not None:
                return known_ms
        return max(self.get_real_time_ms(), node.machine.time_ms)

    def get_real_time_ms(self) -> int:
        """Return the estimated real time, as described in `Replicator.clock_ms`."""
        node = self._node
        others = self._offsets_ms
        own_ms = node.clock.time_ms()
        voters = node.configuration.voters
        if not others:
            return own_ms
        monotonic_ms = int(node.clock.monotonic_s() * 1000)
        reported_ms = [monotonic_ms + others[m] for m in voters if m in others]
        return estimate_real_time_ms(own_ms, reported_ms, len(voters | {node.member_id}))

    def get_clock_skew_s(self, member_id: str) -> float | None:
        """Return how far a member's clock was ahead of real time, or None if unknown."""
        node = self._node
        ahead_ms = self._offsets_ms.get(member_id)
        if member_id == node.member_id:
            return (node.clock.time_ms() - self.get_real_time_ms()) / 1000
        if ahead_ms is None:
            return None
        return (int(node.clock.monotonic_s() * 1000) + ahead_ms - self.get_real_time_ms()) / 1000

    def create_entry_clock(self) -> EntryClock:
        """Create the clock that timestamps log entries while this node is the leader."""
        return EntryClock.from_last_known(self.state.last_current_sample)

    def record_member_time(self, member_id: str, time_ms: int) -> None:
        ahead_ms = time_ms - int(self._node.clock.monotonic_s() * 1000)
        self._offsets_ms = {**self._offsets_ms, member_id: ahead_ms}

    def send_local_time(self, member_id: str) -> None:
        self._node.send(member_id, [frame_types.CLOCK, self._node.clock.time_ms()])

    def run_periodic_work(self, now: float) -> None:
        """Refresh the state time sample and send the periodic clock reports."""
        if self._is_up_to_date(now):
            self.state.record_up_to_date(self._node.core.term)
        if now >= self._next_report_s:
            self._next_report_s = now + REPORT_INTERVAL_S
            for member_id in sorted(self._node.connected):
                self.send_local_time(member_id)

    def _is_up_to_date(self, now: float) -> bool:
        """Check whether this node has applied everything a leader recently committed."""
        return now - self._node.freshness.current_at_s < self._node.timing.election_timeout_s
