"""Restore plans and reports as JSON for the API and the CLI. The keys are stable."""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path

from ...base.clock import parse_rfc3339, rfc3339
from ...base.formatting import format_count, format_count_with_names, format_row_counts
from ...raft.datadir.checks import Receipt
from ...responses.restores import LossJson, MadeOfJson, PlanJson, RestoreReportJson
from ...services.backup_records.backup_records import Check
from ...snapshot.manifest import ManifestHeader
from ...values.timeline_ids import get_generation
from ..facts import ROW_OUTCOMES, Loss
from .audit_report import Evidence, describe_possible_loss
from .plan import NOT_IN_ARCHIVE, RestorePlan, list_optional_steps


def serialize_plan(plan: RestorePlan) -> PlanJson:
    """Serialize a restore plan as JSON."""
    head = plan.archive.header
    result: PlanJson = {
        "archive": plan.archive.path,
        "archive_sha256": plan.archive.sha256,
        "archive_created_at": head.created_at,
        "archive_node": head.node,
        "made_of": serialize_archive_origin(head),
        "age_s": plan.age_s,
        "stale": head.stale,
        "cluster": plan.cluster_name,
        "cluster_id": plan.cluster_id,
        "archive_cluster_id": head.cluster_id,
        "foreign": plan.is_foreign,
        "generation": plan.effective_receipt["generation"],
        "restore_id": plan.effective_receipt["restore_id"],
        "revision": plan.effective_receipt["revision"],
        "archive_revision": head.revision,
        "target_is_empty": plan.present.is_empty,
        "present_revision": plan.present.revision,
        "present_epoch": plan.present.epoch,
        "epoch": plan.present.epoch if plan.is_finishing else plan.epoch,
        "restored_at": plan.effective_receipt["restored_at"],
        "counts": dict(plan.archive.counts),
        "present_counts": dict(plan.present.counts),
        "lost": [_serialize_loss(loss) for loss in plan.losses],
        "without": dict(plan.archive.left_out),
        "revived_tokens": plan.revived_tokens,
        "revived": [
            {"name": token.name, "reason": token.reason, "command": token.command}
            for token in plan.revived
        ],
        "revoked": dict(plan.revoked),
        "paused": plan.options.paused,
        "rehearsal": plan.is_rehearsal,
        "undo": plan.options.undo,
        "not_in_archive": list(NOT_IN_ARCHIVE),
        "warnings": list(plan.warnings),
        "refusals": [{"message": r.message, "hint": r.hint} for r in plan.refusals],
        "keys": list(plan.archive.keys),
        "nodes": dict(plan.nodes),
        "next_steps": list(plan.next_steps),
        "optional_steps": list_optional_steps(plan),
    }
    return {**result, "latest_warning": plan._latest_warning} if plan._latest_warning else result


def serialize_archive_origin(head: ManifestHeader) -> MadeOfJson | None:
    """Describe how a rebuilt archive was assembled, or return None for a plain snapshot."""
    if head.made_of is None:
        return None
    return {
        "generation": get_generation(head.lineage),
        "revision": head.revision,
        "time": rfc3339(head.time_ms),
        "real_time": rfc3339(head.created_ms),
        "snapshot_time": rfc3339(head.made_of.snapshot_ms),
        "pieces": head.made_of.pieces,
        "behind_hole": head.made_of.behind_hole,
    }


def format_archive_origin(origin: MadeOfJson | None, *, brief: bool = False) -> dict[str, str]:
    """Return the lines of a plan or report that describe a rebuilt archive, by label."""
    if origin is None:
        return {}
    state = f"revision {origin['revision']} at {origin['time']}"
    if not brief:
        state += f", generation {origin['generation']}"
    if abs(parse_rfc3339(origin["real_time"]) - parse_rfc3339(origin["time"])) > 60_000:
        state += f"; the real time was {origin['real_time']}"
    gaps = "no gaps"
    if origin["behind_hole"]:
        gaps = f"then a gap: changes up to revision {origin['behind_hole']} cannot be restored"
    changes = format_count(origin["pieces"], "change segment")
    if brief:
        changes = "later changes" if origin["pieces"] else "no changes"
    return {
        "state": state,
        "made of": f"snapshot of {origin['snapshot_time']} + {changes}, {gaps}",
        "metrics": f"until {origin['snapshot_time']}",
    }


def _serialize_loss(loss: Loss) -> LossJson:
    return {
        "kind": loss.kind,
        "dropped": loss.dropped,
        "changed": loss.changed,
        "returned": loss.returned,
        "names": {outcome: list(names) for outcome, names in loss.names.items()},
    }


@dataclass(frozen=True, slots=True)
class RestoreReport:
    """The result of a completed restore.

    Attributes:
        receipt: The contents of the restore's receipt.
        plan: The executed plan, with the losses as of the switch.
        ended_ms: The end time, in milliseconds since 1970.
        safety_copy: The path of the archive of the previous state, if one was written.
        no_safety_copy: The reason why there is no safety copy, or what is missing from it.
        finished: Whether an earlier run had already done the restore, except perhaps its last step.
        kept: The path of this report on the node, if it was stored.
        not_kept: The reason why the report could not be stored.
    """

    receipt: Receipt
    plan: RestorePlan
    ended_ms: int
    safety_copy: Path | None = None
    no_safety_copy: str | None = None
    finished: bool = False
    kept: Path | None = None
    not_kept: str | None = None

    def to_json(self) -> RestoreReportJson:
        """Return the report as the API and `-o json` present it."""
        return {
            **serialize_plan(self.plan),
            "receipt": dict(self.receipt),
            "safety_copy": None if self.safety_copy is None else str(self.safety_copy),
            "no_safety_copy": self.no_safety_copy,
            "finished": self.finished,
            "report": None if self.kept is None else str(self.kept),
            "no_report": self.not_kept,
            "evidence": self.evidence().to_json(),
        }

    def evidence(self) -> Evidence:
        """Return the audit report of this restore.

        All checks in the report are marked as passed, because a restore that fails a check stops
        before it changes anything and has no report.
        """
        plan = self.plan
        receipt = self.receipt
        left_out = self.plan.archive.left_out
        secrets = format_count(plan.archive.counts["secrets"], "secret")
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
                Check("archive", True, "all checksums, chunks and rows verified"),
                Check("secrets", True, f"{secrets} decrypted in memory"),
                Check("restored rows", True, "read back after they were written"),
            ),
            facts={
                **describe_possible_loss(plan.options._possible_loss),
                "archive made": f"{plan.archive.header.created_at} on {plan.archive.header.node}",
                **format_archive_origin(serialize_archive_origin(plan.archive.header)),
                "cluster id": plan.cluster_id,
                "generation": str(receipt["generation"]),
                "restore id": receipt["restore_id"],
                "state before": self._describe_previous_state(),
                **({"left out": format_row_counts(left_out)} if left_out else {}),
                **{
                    f"{loss.kind} lost, changed, returned": _format_loss_counts(loss)
                    for loss in plan.losses
                },
                **{f"token {name}": f"stays {reason}" for name, reason in plan.revoked.items()},
                **{
                    f"revived token {token.name}": f"{token.reason}; to revoke it: {token.command}"
                    for token in plan.revived
                },
            },
        )

    def _describe_previous_state(self) -> str:
        if self.finished:
            return "already replaced by an earlier run"
        if self.safety_copy is None:
            return f"no safety copy: {self.no_safety_copy}"
        missing = f", without {self.no_safety_copy}" if self.no_safety_copy else ""
        return f"{self.safety_copy}{missing}"


def _format_loss_counts(loss: Loss) -> str:
    return ", ".join(
        format_count_with_names(getattr(loss, outcome), loss.names.get(outcome, ()))
        for outcome in ROW_OUTCOMES
    )
