"""The measurements of the embedded service, and what is required of them."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from tests.harness.leader_stalls import StallResult

from ..requirements import Requirement

BASELINE_BACKUP: Final = 10
GROWTH_RATIO_MAX: Final = 1.25
LOCK_FREED_MAX_S: Final = 25


@dataclass(frozen=True, slots=True)
class ServiceSample:
    """What the members have used in one stage of a run.

    Attributes:
        stage: The setup, a day or the recovery.
        leader: The machine that takes the backups.
        backup_count: The scheduled backups that its present process has taken.
        allocated_bytes: Each member's memory at the end, without its program and libraries.
        peak_bytes: The most resident memory that any member had, with its child processes.
        needed_bytes: The result of the manual's sizing rule.
        free_bytes: The free space on the fullest volume.
    """

    stage: str
    leader: str
    backup_count: int
    allocated_bytes: Mapping[str, int]
    peak_bytes: int
    needed_bytes: int
    free_bytes: int


def judge_operation(problems: Sequence[str]) -> Requirement:
    """Judge the daily checks and the recovery. No operator repairs anything."""
    subject = "repairs needed, missed backups or runs, alerts without a cause, lost writes"
    return Requirement(subject, "none", "; ".join(problems) or "none", not problems)


def judge_peak(samples: Sequence[ServiceSample]) -> Requirement:
    """Judge the stage that came closest to the sizing rule, or exceeded it most."""
    worst = max(samples, key=lambda sample: sample.peak_bytes / sample.needed_bytes)
    return Requirement(
        "peak memory, including restore tests and the recovery",
        f"at most {worst.needed_bytes / 1e6:.0f} MB",
        f"{worst.peak_bytes / 1e6:.0f} MB ({worst.stage})",
        worst.peak_bytes <= worst.needed_bytes,
    )


def judge_growth(samples: Sequence[ServiceSample]) -> Requirement:
    """Judge the process that took the most backups. It has one sample after each, in a row."""
    count, last = max((sample.backup_count, index) for index, sample in enumerate(samples))
    subject = f"memory after {count} backups, relative to the tenth"
    required = f"at most {GROWTH_RATIO_MAX}"
    if count <= BASELINE_BACKUP:
        return Requirement(subject, required, "too few backups", is_met=None)
    leader = samples[last].leader
    early_bytes = samples[last - count + BASELINE_BACKUP].allocated_bytes[leader]
    late_bytes = samples[last].allocated_bytes[leader]
    ratio = late_bytes / early_bytes
    measured = f"{ratio:.2f} (from {early_bytes / 1e6:.0f} to {late_bytes / 1e6:.0f} MB)"
    return Requirement(subject, required, measured, ratio <= GROWTH_RATIO_MAX)


def judge_stalls(result: StallResult) -> Requirement:
    """Judge the locks under a leader that stalls."""
    freed_s = result.freed_after_s
    freed = "still held after a minute" if freed_s is None else f"free after {freed_s:.1f} s"
    return Requirement(
        "a dead holder's lock of 15 s, while the leader stalls for 2 s in every ten",
        f"free within {LOCK_FREED_MAX_S} s; live holders lose none",
        f"{freed}; live holders lost {result.lost_count}",
        freed_s is not None and freed_s <= LOCK_FREED_MAX_S and result.lost_count == 0,
    )


def format_sample(sample: ServiceSample) -> str:
    """Return the figures for a line of progress. An asterisk marks the leader."""
    members = " ".join(
        f"{size_bytes / 1e6:3.0f}{'*' if name == sample.leader else ' '}"
        for name, size_bytes in sample.allocated_bytes.items()
    )
    return (
        f"{sample.stage:8}  allocated {members} MB  "
        f"peak {sample.peak_bytes / 1e6:3.0f} of {sample.needed_bytes / 1e6:.0f} MB  "
        f"disk {sample.free_bytes / 1e6:3.0f} MB free"
    )
