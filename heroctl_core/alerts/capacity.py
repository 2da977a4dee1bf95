"""Read what can run out from a node's local state: tokens that expire and limits that fill up."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING, Final

from .. import limits
from ..base.memory_limit import MemoryLimit
from ..state.extensions import TASKS
from ..state.rows import LOCKS
from ..state.sizing import RESERVE_BYTES, estimate_loaded_bytes, estimate_needed_bytes
from .facts import ExpiringToken, LimitUsage
from .limit_rules import MEMORY, WARNING_FRACTION

if TYPE_CHECKING:
    from ..raft.interface import Replicator
    from ..services.access_control.acl import Acl

# The sizing rule asks for more than a small container has even without any data. Such a node runs
# well with a state below this size, and deleting data could not end its alert.
SMALL_STATE_BYTES: Final = 10_000_000
_STATUS: Final = "heroctl status -o json"


class CapacityReader:
    """A reader that scans the tokens only after a change. Thread-safe."""

    def __init__(
        self,
        replicator: Replicator,
        acl: Acl,
        get_state_limit_bytes: Callable[[], int] = lambda: limits.STATE_BYTES,
        get_memory_limit: Callable[[], MemoryLimit] = MemoryLimit,
    ) -> None:
        self._replicator = replicator
        self._acl = acl
        self._get_state_limit_bytes = get_state_limit_bytes
        self._get_memory_limit = get_memory_limit
        # Each result is cached together with the inputs from which it was computed.
        self._tokens: tuple[object, tuple[ExpiringToken, ...]] = (None, ())
        self._largest_share: tuple[object, int] = (None, 0)

    def list_expiring_tokens(self) -> tuple[ExpiringToken, ...]:
        """Return the long-lived tokens that have an expiry time."""
        fingerprint = self._replicator.machine.fingerprint("acl")
        if self._tokens[0] != fingerprint:
            self._tokens = fingerprint, tuple(self._scan_tokens())
        return self._tokens[1]

    def _scan_tokens(self) -> Iterator[ExpiringToken]:
        # A write that keeps the expiry is not a renewal, so it must not shorten the notice.
        known = {(token.name, token.expires_ms): token for token in self._tokens[1]}
        for token in self._acl.tokens._list_local_rows():
            if token.expires_ms is None:
                continue
            if (token.name, token.expires_ms) in known:
                yield known[token.name, token.expires_ms]
            elif self._acl.tokens._is_long_lived(token):
                yield ExpiringToken(token.name, token.modified_ms, token.expires_ms)

    def measure_usage(self) -> tuple[LimitUsage, ...]:
        """Return the usage of every limit at which the cluster refuses more, and of the memory."""
        machine = self._replicator.machine
        limit_bytes = self._get_state_limit_bytes()
        is_lowered = limit_bytes < limits.STATE_BYTES
        return (
            LimitUsage("rows", machine._row_count, limits.ROWS, "rows", _STATUS),
            LimitUsage(
                "bytes", machine.size_bytes, limit_bytes, "bytes of state", _STATUS, is_lowered
            ),
            LimitUsage("tasks", machine.count(TASKS), limits.TASKS, "tasks", "heroctl task list"),
            LimitUsage("locks", machine.count(LOCKS), limits.LOCKS, "locks", "heroctl lock list"),
            self._measure_series(),
            *self._measure_memory(),
        )

    def _measure_memory(self) -> list[LimitUsage]:
        """Compare the memory that the state needs with this node's, as far as that is known."""
        size_bytes = self._replicator.machine.size_bytes
        row_count = self._replicator.machine._row_count
        if estimate_loaded_bytes(size_bytes, row_count) < SMALL_STATE_BYTES:
            return []
        memory_bytes = self._get_memory_limit().at_most_bytes
        if not memory_bytes:
            return []
        # A node with few writes runs well without the reserve, and must not get an alert.
        used_bytes = estimate_needed_bytes(size_bytes, row_count) - RESERVE_BYTES
        return [LimitUsage(MEMORY, used_bytes, memory_bytes, "bytes", _STATUS, is_local=True)]

    def _measure_series(self) -> LimitUsage:
        """Return the usage of all metric series, or of one token's share if that is fuller."""
        keys = self._replicator.machine.metric_series_keys
        command = "heroctl metrics list"
        total = LimitUsage("series", len(keys), limits.METRIC_SERIES, "metric series", command)
        if total.fraction < WARNING_FRACTION / 2:  # No share can be nearly used up yet.
            return total
        own = self._count_largest_share(Counter(key.partition("/")[0] for key in keys))
        # A token may add series until it has as many as remain free.
        limit = max(1, own, (own + total.limit - total.used) // 2)
        share = LimitUsage("series", own, limit, "metric series that one token may have", command)
        return share if share.fraction > total.fraction else total

    def _count_largest_share(self, series: Counter[str]) -> int:
        """Return the most series that any token has, among those that are limited to a share."""
        inputs = self._replicator.machine.fingerprint("acl"), series
        if self._largest_share[0] != inputs:
            counts = (
                sum(count for name, count in series.items() if actor.may("write", "metrics", name))
                for actor in self._acl._list_distinct_actors()
                if actor.may_some("write", "metrics") and not actor.may("write", "metrics", "*")
            )
            self._largest_share = inputs, max(counts, default=0)
        return self._largest_share[1]
