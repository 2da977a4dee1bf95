"""Check that a cache or a stale read has every write that is older than its reported age."""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass
from enum import StrEnum
from typing import Final

from .verdict import Verdict

AGE_TOLERANCE_S: Final = 1.0  # As stated in docs/explanation/guarantees.md.


class ReadKind(StrEnum):
    """The ways of reading that report an age."""

    ALL_ADDRESSES = "cache reads with all addresses"
    ONE_ADDRESS = "cache reads with one address"
    EMBEDDED = "embedded cache reads"
    STALE = "stale reads"


@dataclass(frozen=True, slots=True)
class AgeSample:
    """One read of the feed. `age_s` is infinite if the reader reported none.

    `started_s` is taken before the age, and the age before the rows. Acknowledgments are timed
    after they arrive. A delay in the checker can therefore hide a violation, but never cause one.
    """

    kind: ReadKind
    reader: str
    started_s: float
    age_s: float
    first_missing: int
    ended_s: float


def measure_lag_s(sample: AgeSample, acknowledged_s: Sequence[float]) -> float:
    """Return how long before the read its oldest missing write was acknowledged, or zero."""
    if sample.first_missing >= len(acknowledged_s):
        return 0.0
    return max(0.0, sample.started_s - acknowledged_s[sample.first_missing])


def check_ages(
    samples: Sequence[AgeSample], acknowledged_s: Sequence[float], began_s: float
) -> Verdict:
    """Report the worst read of each reader that exceeds the tolerance, timed from `began_s`."""

    def measure_excess_s(sample: AgeSample) -> float:
        return measure_lag_s(sample, acknowledged_s) - sample.age_s

    claims = [sample for sample in samples if sample.age_s < math.inf]
    worst: dict[tuple[ReadKind, str], AgeSample] = {}
    for sample in sorted(claims, key=measure_excess_s, reverse=True):
        worst.setdefault((sample.kind, sample.reader), sample)
    violations = [
        f"[{sample.started_s - began_s:.1f} s] {sample.kind} ({sample.reader}) reported an age of "
        f"{sample.age_s:.1f} s, but missed a write that was acknowledged "
        f"{measure_lag_s(sample, acknowledged_s):.1f} s earlier"
        for sample in worst.values()
        if measure_excess_s(sample) > AGE_TOLERANCE_S
    ]
    counts = Counter(sample.kind for sample in claims)
    behind = sum(measure_lag_s(sample, acknowledged_s) > AGE_TOLERANCE_S for sample in claims)
    excess_s = max([0.0, *map(measure_excess_s, worst.values())])
    details = (
        f"{behind} were behind; worst excess over the reported age {excess_s:.2f} s "
        f"(tolerance {AGE_TOLERANCE_S:g} s)"
    )
    return Verdict("ages", {kind: counts[kind] for kind in ReadKind}, details, violations)
