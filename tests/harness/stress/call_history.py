"""Record the responses that clients of real nodes receive, and check their consistency.

Many threads record into the history while faults are injected; it is checked during and after the
run. There are two kinds of keys. The history of a contended key must be linearizable. A write-once
key must exist at the end if its write was acknowledged, and must not exist if its write was
definitely not applied.
"""

from __future__ import annotations

import math
import threading
import time
from bisect import bisect
from collections import Counter, defaultdict
from collections.abc import Iterable
from dataclasses import dataclass, field
from itertools import pairwise
from typing import Final

from .linearizability import Kind, Operation, State, is_linearizable

CALL_DEADLINE_S: Final = 5.0  # The engine's deadline for a call.
SLACK_S: Final = 4.0  # Allows for HTTP and for a heavily loaded machine.


@dataclass(slots=True)
class CallHistory:
    """All recorded responses.

    `violations` lists the broken guarantees; `failed` is set when the first one is recorded.
    """

    violations: list[str] = field(default_factory=list)
    failed: threading.Event = field(default_factory=threading.Event)
    counts: Counter[str] = field(default_factory=Counter)
    acknowledged_s: list[float] = field(default_factory=list)  # Timestamps, in order.
    acknowledged_keys: set[str] = field(default_factory=set)
    refused_keys: set[str] = field(default_factory=set)
    # The start time of the newest acknowledged write, by node.
    served_s: dict[str, float] = field(default_factory=dict)
    _operations: dict[str, list[Operation]] = field(default_factory=lambda: defaultdict(list))
    _revisions: dict[int, str] = field(default_factory=dict)
    _non_linearizable_keys: set[str] = field(default_factory=set)
    _lock: threading.Lock = field(default_factory=threading.Lock)

    def record_write(
        self, node: str, started_s: float, key: str, revision: int, *, once: bool
    ) -> None:
        """Record an acknowledged write. `once` marks a key that nothing else writes."""
        with self._lock:
            self.counts["writes acknowledged"] += 1
            self.acknowledged_s.append(time.monotonic())
            self.served_s[node] = max(started_s, self.served_s.get(node, 0.0))
            if once:
                self.acknowledged_keys.add(key)
            if (other := self._revisions.setdefault(revision, key)) != key:
                self.record_violation(f"revision {revision} was returned for {key} and for {other}")

    def record_operation(self, key: str, operation: Operation) -> None:
        """Record an operation on a contended key that has finished or never will."""
        with self._lock:
            self._operations[key].append(operation)

    def count(self, counter: str) -> None:
        """Increment a counter of the report."""
        with self._lock:
            self.counts[counter] += 1

    def record_violation(self, message: str) -> None:
        """Record a violated guarantee and signal the failure."""
        self.violations.append(message)
        self.failed.set()

    def longest_write_gap_s(self, began_s: float) -> float:
        """Return the longest interval without an acknowledged write since `began_s`."""
        moments = self.acknowledged_s
        moments = [began_s, *moments[bisect(moments, began_s) :]]
        return max((b - a for a, b in pairwise(moments)), default=0.0)

    def check_linearizability(
        self, keys: Iterable[str], final: dict[str, State] | None = None
    ) -> int:
        """Check the histories of contended keys and return how many are not linearizable.

        With `final`, each history must also be consistent with the key's final value.
        """
        failures = 0
        for key in keys:
            with self._lock:
                operations = list(self._operations[key])
            if final is not None:
                now = time.monotonic()
                operations.append(Operation(Kind.READ, final.get(key), now, now))
            if not is_linearizable(operations):
                failures += 1
                self._non_linearizable_keys.add(key)
                self.record_violation(f"what clients saw of {key} is not linearizable")
        return failures

    def list_contended_keys(self) -> list[str]:
        """Return the contended keys that have been used so far."""
        with self._lock:
            return sorted(self._operations)

    def count_lost_writes(self, node: str, present_keys: set[str]) -> int:
        """Return how many acknowledged writes are missing from the keys that a node has."""
        lost = self.acknowledged_keys - present_keys
        if lost:
            self.record_violation(
                f"{node} lost {len(lost)} acknowledged writes, such as {min(lost)}"
            )
        for key in sorted(self.refused_keys & present_keys):
            self.record_violation(
                f"{node} has {key}, whose writer was told that it was not applied"
            )
        return len(lost)

    def format_failed_histories(self) -> str:
        """Format all operations on the non-linearizable keys, ordered by start time."""
        with self._lock:
            seen = {key: self._operations[key] for key in sorted(self._non_linearizable_keys)}
        lines = []
        for key, operations in seen.items():
            ordered = sorted(operations, key=lambda operation: operation.started)
            lines += [key, *(f"  {operation}" for operation in ordered)]
        return "\n".join(lines)


def make_unknown_write(kind: Kind, value: State, started_s: float) -> Operation:
    """Return a write that may have taken effect at any time after its start, or never."""
    return Operation(kind, value, started_s, math.inf, None)
