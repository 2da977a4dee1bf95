"""Choose which runs are killed, and at which moment.

A run's phases differ in length by a factor of a hundred, so a kill first chooses its phase. Half of
the kills then come after a random time. The others come directly after a random step, which is an
acknowledged write or a change to the bucket, because the time between two steps can be very short.
"""

from __future__ import annotations

import math
from collections.abc import Mapping
from dataclasses import dataclass
from enum import StrEnum
from random import Random
from typing import Final

RUNS_PER_KILL: Final = 20


class Phase(StrEnum):
    """A part of a run. The script prints its value when it begins."""

    OPEN = "open"
    WRITE = "write"
    CLOSE = "close"


@dataclass(frozen=True, slots=True)
class PhaseLength:
    """The real time and the steps that a phase has taken."""

    duration_s: float
    step_count: int


@dataclass(frozen=True, slots=True)
class Kill:
    """A SIGKILL that is due after `delay_s` or `step_count` of a phase, whichever comes first."""

    phase: Phase
    delay_s: float = math.inf
    step_count: float = math.inf


def choose_killed_runs(random: Random, run_count: int) -> set[int]:
    """Return one run's index out of every twenty. The last run is spared, to show the recovery."""
    starts = range(0, run_count - RUNS_PER_KILL + 1, RUNS_PER_KILL)
    return {random.randrange(start, min(start + RUNS_PER_KILL, run_count - 1)) for start in starts}


def choose_kill(
    random: Random, kill_counts: Mapping[Phase, int], lengths: Mapping[Phase, PhaseLength]
) -> Kill:
    """Return a kill in a phase that has had the fewest. `lengths` are those of a similar run."""
    phase = min(random.sample(list(Phase), len(Phase)), key=lambda each: kill_counts.get(each, 0))
    length = lengths[phase]
    share = random.random()
    if random.random() < 0.5 and length.step_count:
        return Kill(phase, step_count=1 + int(share * length.step_count))
    return Kill(phase, delay_s=share * length.duration_s)
