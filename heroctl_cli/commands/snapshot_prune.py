"""`heroctl snapshot prune`: show or carry out what the retention policy would delete."""

from __future__ import annotations

import sys
from collections.abc import Mapping
from typing import TYPE_CHECKING, Final

import click

from heroctl_core import Client
from heroctl_core.base.formatting import format_count
from heroctl_core.errors import (
    RecoveryError,
    StorageError,
)

from ..backups.deletions import print_deleted_backup_counts, report_deletion_warnings
from ..backups.destination_option import dest_option, select_destination
from ..backups.status_report import NO_BACKUPS
from ..cluster import connection
from ..cluster.long_requests import wait_for_node
from ..terminal import output

if TYPE_CHECKING:
    from heroctl_core.responses.backups import (
        DeletionJson,
        RetentionPlanJson,
        SegmentPlanJson,
    )


# The node recomputes the whole plan for each request, and an interrupt does not stop a batch.
_DELETE_BATCH_SIZE: Final = 200
_ENDS_HOLD_WARNING: Final = (
    "--yes ends the hold on backups from before the restore; after that, "
    "only the current retention policy applies"
)
_DELETE_ADVICE: Final = "delete single backups with heroctl snapshot delete"


@click.command(
    "prune",
    help="Apply the retention policy to stored backups. Without --yes, only show what would be "
    "deleted and why. A full destination can be pruned although its last upload failed, if its "
    "newest verified backup still downloads intact. With --yes, exits with code 9 if a safety "
    "check has kept expired snapshots and nothing was deleted at any destination. Snapshots "
    "under an object lock are kept without an error.",
)
@dest_option
@click.option(
    "--versions",
    is_flag=True,
    help="Prune the old object versions that a versioned bucket keeps of deleted backups.",
)
@click.option("--yes", is_flag=True, help="Delete the backups instead of only showing the plan.")
@connection.add_connection_options
def prune_backups(addr: str | None, dest: str, *, versions: bool, yes: bool) -> int:
    with connection.connect(addr) as client:
        all_plans = wait_for_node(
            client,
            lambda api: api.get_backup_retention(select_destination(dest), versions=versions),
        )
        plans = {
            destination: plan for destination, plan in all_plans.items() if plan["error"] is None
        }
        for destination in all_plans.keys() - plans.keys():
            output.warn(f"{destination} could not be checked: {all_plans[destination]['error']}")
        for destination, plan in plans.items():
            for reason in filter(None, (plan["blocked"], plan["doubt"])):
                output.warn(f"{destination}: {reason}")
            if plan["ends_hold"]:
                output.warn(f"{destination}: {_ENDS_HOLD_WARNING}")
        code = 0 if plans == all_plans else StorageError.exit_code
        if not yes:
            empty_message = "no old object versions were found" if versions else NO_BACKUPS
            output.print_result(
                all_plans, text=lambda: _print_retention_plans(plans, empty_message)
            )
            if _should_advise(plans):
                _advise_freeing_space(
                    {name: plan for name, plan in plans.items() if not _count_deletions(plan)}
                )
            return code
        results = {
            destination: _prune_destination(client, destination, plan, versions=versions)
            for destination, plan in plans.items()
        }
    output.print_result(results, text=lambda: print_deleted_backup_counts(results))
    if _should_advise(plans) or any(result["warning"] for result in results.values()):
        unchanged = [name for name, result in results.items() if _has_kept_all(result)]
        _advise_freeing_space({name: plans[name] for name in unchanged})
    refusal_code = RecoveryError.exit_code if _was_refused(plans, results) else 0
    return report_deletion_warnings(results) or code or refusal_code


def _was_refused(
    plans: Mapping[str, RetentionPlanJson], results: Mapping[str, DeletionJson]
) -> bool:
    """Check whether a safety check has kept expired snapshots, and nothing else was deleted.

    After any deletion, a script must reach the backup that the prune was to make room for.
    """
    is_blocked = any(plan["blocked"] and plan["archives"] for plan in plans.values())
    return is_blocked and all(map(_has_kept_all, results.values()))


def _count_deletions(plan: RetentionPlanJson) -> int:
    changes = plan["changes"]
    segment_count = changes["delete"] if changes else 0
    return segment_count + sum(archive["delete"] for archive in plan["archives"])


def _should_advise(plans: Mapping[str, RetentionPlanJson]) -> bool:
    """Check for a terminal or a problem. Otherwise stderr stays empty, because cron mails it."""
    return sys.stderr.isatty() or any(plan["blocked"] or plan["doubt"] for plan in plans.values())


def _has_kept_all(result: DeletionJson) -> bool:
    return not (result["deleted"] or result["changes"]["deleted"])


def _advise_freeing_space(plans: Mapping[str, RetentionPlanJson]) -> None:
    """Say what would free space at the destinations where these plans free none."""
    destinations_by_advice: dict[str, list[str]] = {}
    for destination, plan in plans.items():
        if plan["archives"]:
            destinations_by_advice.setdefault(_choose_advice(plan), []).append(destination)
    for advice, destinations in destinations_by_advice.items():
        output.print_notice(f"to free space at {', '.join(destinations)}, {advice}")


def _choose_advice(plan: RetentionPlanJson) -> str:
    if _count_deletions(plan):
        return "remove what prevents the deletion, such as a lock or a missing permission"
    if plan["blocked"]:
        return f"resolve the warning, or {_DELETE_ADVICE}"
    return (
        "keep fewer backups (lower backup.retention_days, keep_at_least, keep or "
        f"continuous.keep_days) and prune again, or {_DELETE_ADVICE}; a versioned bucket frees "
        "space only after a prune with --versions"
    )


def _print_retention_plans(plans: Mapping[str, RetentionPlanJson], empty_message: str) -> None:
    """Print the retention plan of each destination, and the number of objects to delete."""
    if not plans:
        return
    output.print_table(
        ["NAME", "DESTINATION", "ACTION", "REASON"],
        [
            [
                archive["name"],
                destination,
                "delete" if archive["delete"] else "keep",
                archive["reason"],
            ]
            for destination, plan in plans.items()
            for archive in plan["archives"]
        ],
        empty_message=empty_message,
    )
    delete_count = sum(map(_count_deletions, plans.values()))
    for destination, plan in plans.items():
        if changes := plan["changes"]:
            output.print_line(f"{destination}: {_describe_segment_retention_plan(changes)}")
    summary = f"{format_count(delete_count, 'object')} would be deleted; pass --yes to delete"
    output.print_notice(summary if delete_count else f"nothing to delete at {', '.join(plans)}")


def _prune_snapshots(client: Client, destination: str, plan: RetentionPlanJson) -> DeletionJson:
    """Delete the snapshots that a plan selects, oldest first, and return the outcome.

    Each deletion is printed before it is requested.
    """

    def prune(names: list[str]) -> DeletionJson:
        return wait_for_node(client, lambda api: api.prune_backups(destination, names))

    pending = [archive for archive in reversed(plan["archives"]) if archive["delete"]]
    results: DeletionJson = {
        "deleted": [],
        "skipped": {},
        "warning": None,
        "keeps_versions": False,
        "changes": {"deleted": 0, "left": 0},
    }
    if plan["ends_hold"] and not pending:
        prune([])
    while pending:
        # If another object is retained instead of this one, the node downloads and opens that
        # object. Send at most one such deletion per request.
        count = next(
            (
                n
                for n, archive in enumerate(pending[:_DELETE_BATCH_SIZE], 1)
                if archive.get("instead")
            ),
            _DELETE_BATCH_SIZE,
        )
        batch = pending[:count]
        pending = pending[count:]
        for archive in batch:
            output.print_notice(f"{destination}: delete {archive['name']}: {archive['reason']}")
        names = [archive["name"] for archive in batch]
        response = prune(names)
        results["deleted"] += response["deleted"]
        results["skipped"] |= response["skipped"]
        results["keeps_versions"] = response["keeps_versions"]
        if response["warning"]:
            return {**results, "warning": response["warning"]}
    return results


def _prune_destination(
    client: Client, destination: str, plan: RetentionPlanJson, *, versions: bool
) -> DeletionJson:
    """Delete the snapshots and then the change segments that a plan selects."""
    results = _prune_snapshots(client, destination, plan)
    changes = plan["changes"]
    if not changes or not changes["delete"]:
        return results
    output.print_notice(f"{destination}: {_describe_segment_retention_plan(changes)}")
    base = changes["base"]
    deleted = 0
    while True:
        response = wait_for_node(
            client, lambda api: api.prune_backups(destination, [], changes=base, versions=versions)
        )
        deleted += response["changes"]["deleted"]
        if response["warning"] or not response["changes"]["left"]:
            break
        output.print_notice(
            f"{destination}: {format_count(response['changes']['left'], 'change segment')} left to "
            "delete"
        )
    results["changes"] = {"deleted": deleted, "left": response["changes"]["left"]}
    return {**results, "warning": response["warning"] or results["warning"]}


def _describe_segment_retention_plan(changes: SegmentPlanJson) -> str:
    """Summarize on one line how many change segments retention would delete, and why."""
    delete_count = changes["delete"]
    action = (
        f"delete {format_count(delete_count, 'change segment')}"
        if delete_count
        else "keep all change segments"
    )
    return f"{action}: {changes['reason']}"
