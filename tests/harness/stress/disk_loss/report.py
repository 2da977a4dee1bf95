"""Summarize the kills, the faults of the bucket, and the writes of each path."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence
from typing import Final

from .kills import KillRun

_KINDS: Final = ("put", "deletion", "refusal")
_ROW: Final = "{:<10}{:<17}{:>8}{:>11}{:>10}{:>7}"


def format_report(runs: Sequence[KillRun]) -> Iterator[str]:
    """Yield a table of the acknowledged and lost writes, and the totals."""
    yield _ROW.format("node", "path", *(f"{kind}s" for kind in _KINDS), "lost")
    for run in runs:
        lost = Counter(write.path for write in run.ledger.lost)
        for path in sorted(run.paths, key=str.lower):
            counts = [run.ledger.acknowledged[path, kind] for kind in _KINDS]
            yield _ROW.format(run.machine.host, path, *counts, lost[path])
    kills = sum((run.kills for run in runs), Counter[str]())
    faults = sum((run.bucket.injected for run in runs), Counter[str]())
    acknowledged = sum(run.ledger.acknowledged.total() for run in runs)
    lost_count = sum(len(run.ledger.lost) for run in runs)
    yield f"{faults.total()} faults of the bucket: {_format_counts(faults)}"
    yield f"{kills.total()} kills: {_format_counts(kills)}"
    yield f"{lost_count} of {acknowledged} acknowledged writes lost"


def list_violations(run: KillRun) -> list[str]:
    """Describe the lost writes of a node, and each path that has proved nothing."""
    silent_paths = sorted(run.paths - run.ledger.list_acknowledging_paths())
    violations = [f"no write was acknowledged through {path}" for path in silent_paths]
    if run.ledger.lost:
        violations.append(f"{len(run.ledger.lost)} acknowledged writes were lost")
    return violations


def _format_counts(counts: Counter[str]) -> str:
    return ", ".join(f"{count} {name}" for name, count in sorted(counts.items())) or "none"
