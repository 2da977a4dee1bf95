"""Check that watches deliver each change once and in order, and continue while a node has them."""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections import Counter, defaultdict
from collections.abc import Sequence
from dataclasses import dataclass, field
from itertools import pairwise
from typing import Final

from .age_check import AgeSample, ReadKind
from .verdict import Verdict

SILENCE: Final = "silence"
SILENCE_LIMIT_S: Final = 25.0  # A client needs about 14 s to leave a node that is behind.
# A node counts as reachable while it answers this often. A client may skip a node that takes a
# second, but a silent watch has the time to try it again.
_RESPONSE_GAP_S: Final = 1.0
_RESPONSE_GAP_IN_SILENCE_S: Final = 3.0
_LAST_ATTEMPT_S: Final = 2.0  # A client that gives up has asked each node within this time.


@dataclass(frozen=True, slots=True)
class WatchRecord:
    """The numbers of the writes that one watch delivered. They must count up from `first`."""

    watcher: str
    is_resumed: bool
    first: int
    delivered: list[int] = field(default_factory=list)


@dataclass(frozen=True, slots=True)
class Interruption:
    """A period in which a watch did not deliver write number `awaited`.

    `reason` is SILENCE, or the error that ended the watch at `until_s`. `holders` are the nodes
    that sent a change when the checker asked them afterward, with the watch's cursor.
    """

    watcher: str
    reason: str
    awaited: int
    since_s: float
    until_s: float
    holders: tuple[str, ...]


def check_watches(
    records: Sequence[WatchRecord],
    interruptions: Sequence[Interruption],
    samples: Sequence[AgeSample],
    began_s: float,
) -> Verdict:
    """Check the watches. The stale reads in `samples` prove when each node was reachable."""
    reads: dict[str, list[AgeSample]] = defaultdict(list)
    for sample in sorted(samples, key=lambda sample: sample.started_s):
        if sample.kind is ReadKind.STALE:
            reads[sample.reader].append(sample)
    disorders = [message for record in records if (message := _describe_disorder(record))]
    violations: dict[tuple[str, int], str] = {}  # One silence is recorded many times.
    excused: Counter[str] = Counter()
    # Silences come first, because a single fault can cause dozens of errors.
    for gap in sorted(interruptions, key=lambda gap: gap.reason != SILENCE):
        if nodes := [node for node in gap.holders if _could_serve(reads[node], gap)]:
            violations[gap.watcher, gap.awaited] = (
                f"[{gap.until_s - began_s:.1f} s] {gap.watcher} got {gap.reason} after waiting "
                f"{gap.until_s - gap.since_s:.1f} s for change {gap.awaited}, although it could "
                f"reach nodes that had it: {' '.join(nodes)}"
            )
        else:
            excused["unproven" if gap.holders else "right"] += 1
    resumed = [record.delivered for record in records if record.is_resumed]
    long_lived = [record.delivered for record in records if not record.is_resumed]
    observations = {
        "changes of long-lived watches": sum(map(len, long_lived)),
        "resumed watches": sum(map(bool, resumed)),
        "changes of resumed watches": sum(map(len, resumed)),
    }
    details = (
        f"interrupted {excused['right']} times when no node sent the changes, "
        f"and {excused['unproven']} times when none with them was reachable throughout"
    )
    return Verdict("watches", observations, details, [*disorders, *violations.values()])


def _describe_disorder(record: WatchRecord) -> str | None:
    for expected, number in enumerate(record.delivered, record.first):
        if number != expected:
            return f"{record.watcher} delivered change {number} instead of {expected}"
    return None


def _could_serve(reads: Sequence[AgeSample], gap: Interruption) -> bool:
    """Return whether a node answered throughout an interruption, and had the change in time.

    A running node only loses history, so what it sent afterward it could have sent then. A stall of
    the checker also interrupts the reads, so it cannot cause a violation.
    """
    first = bisect_right(reads, gap.since_s, key=lambda read: read.ended_s) - 1
    last = bisect_left(reads, gap.until_s, key=lambda read: read.started_s)
    if first < 0 or last == len(reads):
        return False
    if gap.reason == SILENCE:
        needed_s = gap.since_s
        limit_s = _RESPONSE_GAP_IN_SILENCE_S
    else:
        needed_s = max(gap.since_s, gap.until_s - _LAST_ATTEMPT_S)
        limit_s = _RESPONSE_GAP_S
    during = reads[first : last + 1]
    if any(later.ended_s - earlier.started_s > limit_s for earlier, later in pairwise(during)):
        return False
    return any(read.ended_s <= needed_s and read.first_missing > gap.awaited for read in during)
