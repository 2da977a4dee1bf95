"""The plan and the report of a restore as the API, the command line and people have them; the keys
are stable. Pure."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from datetime import datetime
from pathlib import Path
from typing import Any, TypedDict

from ..base.clock import rfc3339
from ..base.formatting import counted, named, rows_of
from ..catalogue.backup_records import Check
from ..snapshot.manifest import ManifestHeader
from .audit_report import Evidence
from .facts import FATES, Loss
from .plan import NOT_IN_ARCHIVE, RestorePlan


class LossJson(TypedDict):
    """What one kind of rows loses: how many, and by fate the names, where they are few."""

    kind: str
    dropped: int
    changed: int
    returned: int
    names: dict[str, list[str]]


class MadeOfJson(TypedDict):
    """The state of an archive that was made of a snapshot and the changes after it. `behind_hole`:
    the newest revision that is stored and cannot be reached, else 0."""

    generation: int
    revision: int
    time: str
    real_time: str
    snapshot_time: str
    pieces: int
    behind_hole: int


class RefusalJson(TypedDict):
    """Why a restore is refused, and the way out."""

    message: str
    hint: str | None


class PlanJson(TypedDict):
    """What a restore would do."""

    archive: str
    archive_sha256: str
    archive_created_at: str
    archive_node: str
    made_of: MadeOfJson | None
    age_s: int
    stale: bool
    cluster: str
    cluster_id: str
    archive_cluster_id: str
    foreign: bool
    generation: int
    restore_id: str
    revision: int
    archive_revision: int
    present_revision: int
    present_epoch: int
    epoch: int
    restored_at: str
    counts: dict[str, int]
    present_counts: dict[str, int]
    lost: list[LossJson]
    without: dict[str, int]
    revived_tokens: int
    paused: bool
    rehearsal: bool
    undo: bool
    not_in_archive: list[str]
    warnings: list[str]
    refusals: list[RefusalJson]
    keys: list[str]
    nodes: dict[str, str]
    next_steps: list[str]


class RestoreReportJson(PlanJson):
    """What a restore did."""

    receipt: dict[str, Any]
    safety_copy: str | None
    no_safety_copy: str | None
    finished: bool
    report: str | None
    no_report: str | None
    evidence: dict[str, Any]


def shown_plan(plan: RestorePlan) -> PlanJson:
    """The plan as JSON."""
    head = plan.archive.header
    return {
        "archive": plan.archive.path,
        "archive_sha256": plan.archive.sha256,
        "archive_created_at": head.created_at,
        "archive_node": head.node,
        "made_of": made_of(head),
        "age_s": plan.age_s,
        "stale": head.stale,
        "cluster": plan.cluster_name,
        "cluster_id": plan.cluster_id,
        "archive_cluster_id": head.cluster_id,
        "foreign": plan.is_foreign,
        "generation": plan.done["generation"],
        "restore_id": plan.done["restore_id"],
        "revision": plan.done["revision"],
        "archive_revision": head.revision,
        "present_revision": plan.present.revision,
        "present_epoch": plan.present.epoch,
        "epoch": plan.present.epoch if plan.is_finishing else plan.epoch,
        "restored_at": plan.done["restored_at"],
        "counts": dict(plan.archive.counts),
        "present_counts": dict(plan.present.counts),
        "lost": [_shown_loss(loss) for loss in plan.losses],
        "without": dict(plan.archive.left_out),
        "revived_tokens": plan.revived_tokens,
        "paused": plan.options.paused,
        "rehearsal": plan.is_rehearsal,
        "undo": plan.options.undo,
        "not_in_archive": list(NOT_IN_ARCHIVE),
        "warnings": list(plan.warnings),
        "refusals": [{"message": r.message, "hint": r.hint} for r in plan.refusals],
        "keys": list(plan.archive.keys),
        "nodes": dict(plan.nodes),
        "next_steps": list(plan.next_steps),
    }


def made_of(head: ManifestHeader) -> MadeOfJson | None:
    """What is said of an archive that nobody saved as it is; None for all others."""
    if head.made_of is None:
        return None
    return {
        "generation": head.lineage[-1][0],
        "revision": head.revision,
        "time": rfc3339(head.time_ms),
        "real_time": rfc3339(head.created_ms),
        "snapshot_time": rfc3339(head.made_of.snapshot_ms),
        "pieces": head.made_of.pieces,
        "behind_hole": head.made_of.behind_hole,
    }


def made_of_lines(made: MadeOfJson | None) -> dict[str, str]:
    """The same for people: what it is called, and the words."""
    if made is None:
        return {}
    state = f"revision {made['revision']} of {made['time']}, generation {made['generation']}"
    if abs(_minutes(made["real_time"]) - _minutes(made["time"])) > 1:
        state += f"; the real time was {made['real_time']}"
    hole = "no hole"
    if made["behind_hole"]:
        hole = f"then a hole: changes up to revision {made['behind_hole']} cannot be reached"
    snapshot = made["snapshot_time"]
    return {
        "state": state,
        "made of": f"snapshot of {snapshot} and {counted(made['pieces'], 'piece')}, {hole}",
        "metrics": f"until {snapshot}",
    }


def _minutes(time: str) -> float:
    return datetime.fromisoformat(time).timestamp() / 60


def _shown_loss(loss: Loss) -> LossJson:
    return {
        "kind": loss.kind,
        "dropped": loss.dropped,
        "changed": loss.changed,
        "returned": loss.returned,
        "names": {fate: list(names) for fate, names in loss.names.items()},
    }


@dataclass(frozen=True, slots=True)
class RestoreReport:
    """What was done. `finished` when an earlier run had done it, maybe all but its last step. With
    a safety copy `no_safety_copy` says what is not in it. `kept` is this report on the node."""

    receipt: Mapping[str, Any]
    plan: RestorePlan
    ended_ms: int
    safety_copy: Path | None = None
    no_safety_copy: str | None = None
    finished: bool = False
    kept: Path | None = None
    not_kept: str | None = None  # why

    def to_json(self) -> RestoreReportJson:
        """For the API and for -o json."""
        return {
            **shown_plan(self.plan),
            "receipt": dict(self.receipt),
            "safety_copy": None if self.safety_copy is None else str(self.safety_copy),
            "no_safety_copy": self.no_safety_copy,
            "finished": self.finished,
            "report": None if self.kept is None else str(self.kept),
            "no_report": self.not_kept,
            "evidence": self.evidence().to_json(),
        }

    def evidence(self) -> Evidence:
        """The same for an auditor. The checks are those without which a restore ends with an error
        before it changes anything."""
        plan, receipt, left_out = self.plan, self.receipt, self.plan.archive.left_out
        secrets = counted(plan.archive.counts["secrets"], "secret")
        return Evidence(
            title=f"{'undone restore' if plan.options.undo else 'restore'} of {plan.cluster_name}",
            verdict="done",
            archive=plan.archive.path,
            sha256=plan.archive.sha256,
            by=plan.options.by,
            where=f"node {plan.present.node_name}",
            started_ms=plan.now_ms,
            ended_ms=self.ended_ms,
            counts=plan.archive.counts,
            checks=(
                Check("archive", True, "every sum, chunk and row is what was saved"),
                Check("secrets", True, f"{secrets} opened, in memory"),
                Check("restored rows", True, "read back after they were written"),
            ),
            facts={
                "archive made": f"{plan.archive.header.created_at} on {plan.archive.header.node}",
                **made_of_lines(made_of(plan.archive.header)),
                "cluster id": plan.cluster_id,
                "generation": str(receipt["generation"]),
                "restore id": receipt["restore_id"],
                "state before": self._state_before(),
                **({"left out": rows_of(left_out)} if left_out else {}),
                **{f"{loss.kind} lost, changed, returned": _numbers(loss) for loss in plan.losses},
            },
        )

    def _state_before(self) -> str:
        if self.finished:
            return "an earlier run had replaced it"
        if self.safety_copy is None:
            return f"no safety copy: {self.no_safety_copy}"
        lacks = f", without {self.no_safety_copy}" if self.no_safety_copy else ""
        return f"{self.safety_copy}{lacks}"


def _numbers(loss: Loss) -> str:
    return ", ".join(named(getattr(loss, fate), loss.names.get(fate, ())) for fate in FATES)
