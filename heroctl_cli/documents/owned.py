"""Decide what `apply --prune SET` may delete: rows that it wrote and that are unchanged since.

The cluster stores a record of each set (records.py), which maps each row to the revision at which
it was written. Each deletion is conditional on that revision, so the cluster itself refuses to
delete another writer's change. The record is updated in the same transaction as the rows, so it
stays correct if an apply is interrupted. Rows that cannot be part of a transaction are recorded
with the next transaction, or at the end.

A label would not work, because only jobs and nodes have labels, and a label can be copied along
with a document. Helm tracks its releases with a similar record. The set's name is never derived
from the directory, because two repositories that both have a `deploy/` would delete each other's
rows. A row that cannot be pruned stays in the record and fails every run. If it were reported
only once, it could outlive its document forever.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace
from functools import cache

from heroctl_core import Client
from heroctl_core.base.formatting import format_count, quote_last_argument
from heroctl_core.base.kinds import KINDS
from heroctl_core.errors import CommandRejected, RecoveryError, UsageError

from ..cluster.rows import read_rows
from .plan import PlanStep, sort_by_dependency
from .records import SetRecord, read_resources_managed_by_other_sets


def add_prune_steps(
    client: Client, record: SetRecord, steps: Sequence[PlanStep], unread: Sequence[str] = ()
) -> Iterator[PlanStep]:
    """Yield `steps`, followed by a step for each managed resource without a document.

    `record` lists the resources that earlier runs of `apply --prune` wrote. A listed resource is
    deleted unless another writer has modified it, or `unread` names skipped files, which might
    contain its document.
    """
    rows = record.rows
    for step in steps:
        is_managed = rows.get((step.kind, step.name)) == step.expect
        if step.action == "unchanged" and not is_managed:
            # Rewrite the row unchanged, so that no other set considers it its own any longer.
            step = replace(step, action="adopt", reason=f"now managed by set {record.name}")
        yield step
    get_other_sets_rows = cache(lambda: read_resources_managed_by_other_sets(client, record.name))
    removed = sorted(rows.keys() - {(step.kind, step.name) for step in steps})
    current = read_rows(client, removed)
    for kind, name in removed:
        row = current.get((kind, name))
        if row is None:
            continue
        revision = row["meta"]["revision"]
        is_modified = revision != rows[kind, name]
        if is_modified and ((kind, name), revision) in get_other_sets_rows():
            continue
        if unread:
            yield PlanStep(
                "keep", kind, name, revision, reason=f"it may be in {unread[0]}, which was not read"
            )
        elif is_modified:
            # The row stays in the record and is reported every time. Otherwise anyone who can write
            # a row could exempt it from all later pruning.
            yield PlanStep("keep", kind, name, revision, reason="modified outside this set")
        else:
            yield PlanStep("delete", kind, name, revision, reason="no longer in the applied files")


def reject_unrelated_directory(record: SetRecord, steps: Sequence[PlanStep]) -> None:
    """Raise UsageError if the plan would prune several resources and keep none.

    `record` lists the resources that earlier runs of `apply --prune` wrote. If none of them has a
    document, the directory is probably the wrong one, so `--yes` is not enough confirmation. A
    single deletion is allowed, because the resource may simply have been renamed.
    """
    deleted = sum(step.action == "delete" for step in steps)
    if deleted > 1 and record.rows.keys().isdisjoint((s.kind, s.name) for s in steps if s.document):
        raise UsageError(
            f"none of these documents belongs to set {record.name}, and its {deleted} resources "
            "would be deleted",
            hint="use a separate set for each directory; if this is the right set, run apply "
            "without --yes and confirm",
        )


def check_nothing_was_kept(steps: Sequence[PlanStep], unread: Sequence[str]) -> None:
    """Raise RecoveryError if a resource of the set has no document, but was not deleted.

    `unread` names the skipped files.
    """
    kept = [step for step in steps if step.action == "keep"]
    if not kept:
        return
    if unread:
        reason = f"documents may be missing from: {', '.join(unread)}"
        advice = "repair or remove those paths and run apply again"
    else:
        reason = "of changes outside this set"
        advice = "add the documents again"
    raise RecoveryError(
        f"the documents were applied, but {format_count(len(kept), 'resource')} could not be "
        f"pruned, because {reason}",
        hint=f"{advice}, or delete what was kept: {_format_delete_commands(kept)}",
    )


@contextmanager
def advise_on_conflicts(steps: Sequence[PlanStep]) -> Iterator[None]:
    """Name the kept resources if a plan is refused, because they may use one that is deleted."""
    try:
        yield
    except CommandRejected as error:
        kept = [step for step in steps if step.action == "keep"]
        if error.reason == "conflict" and kept and any(s.action == "delete" for s in steps):
            commands = _format_delete_commands(kept)
            error.hint = f"first delete what was modified outside this set: {commands}"
        raise


def _format_delete_commands(kept: Sequence[PlanStep]) -> str:
    return " && ".join(
        f"heroctl {'acl ' if KINDS[step.kind].resource == 'acl' else ''}{step.kind} delete --yes "
        f"{quote_last_argument(step.name)}"
        for step in sort_by_dependency([replace(step, action="delete") for step in kept])
    )
