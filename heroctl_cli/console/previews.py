"""The preview of a restore: a node's dry run, and whether the state has changed since."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from functools import partial
from tempfile import TemporaryFile
from typing import Final, Literal

from heroctl_core import Client
from heroctl_core.base.files.os_errors import wrap_os_errors
from heroctl_core.base.kinds import EXTRA_SECTIONS
from heroctl_core.base.user import find_temp_dir
from heroctl_core.client.typed_api import TypedApi
from heroctl_core.errors import RecoveryError
from heroctl_core.limits import TRANSFER_TIMEOUT_S
from heroctl_core.responses.cluster import AuditRecordJson
from heroctl_core.responses.restores import LossJson, PlanJson

from ..backups import transfers
from ..backups.restores import list_plan_warnings
from ..backups.revived_tokens import describe_revived_tokens
from .attempts import Attempt, AttemptCache, is_wanted
from .cluster import ClusterApi, call_if_permitted
from .formatting import format_number

# The name of a backup, or a time in milliseconds since 1970.
RestorePoint = str | int

_AUDIT_RECORDS: Final = 200
_TASKS_MAX: Final = 200  # Every refresh lists them.
_METRICS: Final = "metrics"
# Singular and plural labels by kind. Any other kind is shown by the name of its table.
_LABELS: Final = {
    "jobs": ("job", "jobs"),
    "secrets": ("secret", "secrets"),
    **{table: (kind.name, kind.plural) for table, kind in EXTRA_SECTIONS.items()},
    "ingress": ("route", "routes"),
    "nodes": ("machine", "machines"),
    "acl_rules": ("ACL rule", "ACL rules"),
    "acl": ("ACL entry", "ACL entries"),
}
_EFFECT_LABELS: Final[dict[Literal["dropped", "changed", "returned"], str]] = {
    "dropped": "lost",
    "changed": "rolled back",
    "returned": "restored",
}


@dataclass(frozen=True, slots=True)
class PlanSummary:
    """What a restore would have done to the state at `revision`."""

    revision: int
    restored: str
    losses: tuple[str, ...]
    revived_tokens: tuple[str, ...]
    warnings: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class RestorePreview:
    """The last dry run, if there is one, and the number of changes that it has not seen.

    `is_due` means that an open page should request another.
    """

    attempt: Attempt[PlanSummary] | None
    later_changes: int
    is_due: bool

    @property
    def plan(self) -> PlanSummary | None:
        """The result of the last dry run, unless it failed."""
        return None if self.attempt is None else self.attempt.value

    @property
    def is_current(self) -> bool:
        """Whether a dry run would find the same losses now."""
        return self.plan is not None and not self.later_changes


class RestorePreviews:
    """The previews of one console. It is thread-safe.

    The page refreshes every few seconds, and a node reads a whole archive for each dry run.
    """

    def __init__(self) -> None:
        self._attempts = AttemptCache[RestorePoint, PlanSummary]()

    def load(
        self, cluster: ClusterApi, point: RestorePoint, now_ms: int, demand: str | None
    ) -> RestorePreview | None:
        """Return the preview, or None without a quorum, when the present state is unknown.

        A preview that is not current is computed first if `demand` asks for that.
        """
        if cluster.age_s is not None:
            return None
        preview = self._get(cluster, point, now_ms)
        if not preview.is_current and is_wanted(demand, is_due=preview.is_due):
            work = partial(request_dry_run, cluster.client, point)
            self._attempts.compute(point, cluster.status, work)
            preview = self._get(cluster, point, now_ms)
        return preview if cluster.age_s is None else None

    def _get(self, cluster: ClusterApi, point: RestorePoint, now_ms: int) -> RestorePreview:
        attempt = self._attempts.get(point, cluster.status, now_ms)
        if attempt is None:
            return RestorePreview(None, 0, is_due=True)
        changes = _count_changes(cluster, attempt.value.revision) if attempt.value else 0
        return RestorePreview(attempt, changes, attempt.is_pause_over(now_ms))


def _count_changes(cluster: ClusterApi, revision: int) -> int:
    """Count the writes after `revision` that can change what a restore loses.

    Metrics, statuses, locks and backup records move the revision of an idle cluster, but the audit
    log leaves them out. Of the writes that matter, it leaves out only the runs of tasks. If
    the records or the tasks are hidden from the user, or too many, every write counts.
    """
    audit = call_if_permitted(cluster.list_audit, {"limit": _AUDIT_RECORDS})
    audited = None if audit is None else find_audited_revisions(audit["items"], revision)
    tasks = call_if_permitted(cluster.tasks.list, {"limit": _TASKS_MAX})
    # A node reports a total only to a user who may see every task.
    if audited is None or tasks is None or tasks.get("total") != len(tasks["items"]):
        return max(0, cluster.get_status()["revision"] - revision)
    written = (task["meta"]["revision"] for task in tasks["items"])
    return len(audited | {later for later in written if later > revision})


def find_audited_revisions(records: Sequence[AuditRecordJson], revision: int) -> set[int] | None:
    """Return the audited writes after `revision`, or None if `records` may lack some of them."""
    if len(records) == _AUDIT_RECORDS and records[0]["revision"] > revision:
        return None
    applied = (record["revision"] for record in records if record["result"] == "applied")
    return {later for later in applied if later > revision}


def request_dry_run(client: Client, point: RestorePoint) -> PlanSummary:
    """Send the requests of `heroctl snapshot restore --online --dry-run`, and summarize the plan.

    Raises:
        RecoveryError: The restore would be refused, or would return the state of an earlier time.
    """
    client = client.within(TRANSFER_TIMEOUT_S)
    if isinstance(point, str):
        plan = TypedApi(client).restore_backup(point, {"dry_run": True})
        return summarize_plan(plan, list_plan_warnings(plan, is_rollback=False))
    # The archive stays encrypted. Its file has no name, so even a killed console leaves nothing.
    directory = find_temp_dir()
    with wrap_os_errors(directory), TemporaryFile(dir=directory) as archive:
        export = transfers.download_export(client, {"at_ms": point}, archive)
        if losses := export["possible_loss"]:
            raise RecoveryError(f"the state of this time is not stored: {'; '.join(losses)}")
        size_bytes = archive.tell()
        archive.seek(0)
        query = {"archive_name": export["name"], "dry_run": True}
        plan = transfers.upload_archive(client, query, archive, size_bytes)
    return summarize_plan(plan, [*export["warnings"], *list_plan_warnings(plan, is_rollback=True)])


def summarize_plan(plan: PlanJson, warnings: Sequence[str]) -> PlanSummary:
    """Summarize a dry run for display, or raise RecoveryError if the restore would be refused."""
    if plan["refusals"]:
        raise RecoveryError("; ".join(refusal["message"] for refusal in plan["refusals"]))
    counts = plan["counts"].items()
    restored = [_format_rows(count, kind) for kind, count in counts if count and kind != _METRICS]
    losses = [_describe_loss(loss) for loss in plan["lost"] if loss["kind"] != _METRICS]
    if losses:  # Metrics are not counted, because they change every minute.
        losses.append("metrics rolled back")
    return PlanSummary(
        plan["present_revision"],
        ", ".join(restored) or "nothing",
        tuple(losses),
        tuple(describe_revived_tokens(plan)),
        tuple(warnings),
    )


def _describe_loss(loss: LossJson) -> str:
    """Describe what a restore does to the rows of one kind, naming them if there are few."""
    descriptions = []
    for effect, label in _EFFECT_LABELS.items():
        if loss[effect]:
            names = loss["names"].get(effect)
            name_list = f": {', '.join(names)}" if names else ""
            descriptions.append(f"{_format_rows(loss[effect], loss['kind'])} {label}{name_list}")
    return "; ".join(descriptions)


def _format_rows(count: int, kind: str) -> str:
    singular, plural = _LABELS.get(kind, (f"{kind} row", f"{kind} rows"))
    return f"{format_number(count)} {singular if count == 1 else plural}"
