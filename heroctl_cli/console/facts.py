"""The four summary tiles of the overview: nodes, newest backup, copies and restore test."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from heroctl_core.responses.backup_holds import iter_backup_holds
from heroctl_core.responses.backups import (
    BackupStatusJson,
    DestinationJson,
    RedundancyJson,
    RestoreTestJson,
)
from heroctl_core.responses.cluster import StatusJson

from ..backups.status_report import is_unverified
from ..cluster.health import Health
from .copies import list_nodes_with_copy
from .formatting import format_date, format_due_time, format_time_ago
from .health_summary import spell_out_number
from .page import Tone

_REQUIRED_COPIES: Final = 3
_WIDTH: Final = 14  # The width of one icon.
_GAP: Final = 11  # The gap before the offsite icons.


@dataclass(frozen=True, slots=True)
class CopyIcon:
    """The icon of one location in the diagram of copies, drawn at position `x`.

    Nodes are drawn as a circle, and a line precedes the first offsite location.
    """

    x: int
    is_node: bool
    is_first_offsite: bool
    is_missing: bool  # The location does not have the newest backup.


@dataclass(frozen=True, slots=True)
class SummaryTile:
    """A summary tile with a value and an explanatory note. `at` is the time it refers to."""

    name: str
    value: str
    note: str
    tone: Tone = "ok"
    at: str = ""
    copies: tuple[CopyIcon, ...] = ()


def summarize_nodes(health: Health) -> SummaryTile:
    """Summarize how many voters are online and how many more can fail."""
    voters = health.voters
    online = voters.online
    spare = voters.spare
    value = f"{online} of {len(voters.names)} online" if voters.names else "Unknown"
    if not health.accepts_writes:  # The other nodes may still accept them.
        return SummaryTile("Nodes", value, "This node accepts no writes.", health.severity)
    if voters.missing:
        tolerance = (
            f"{spell_out_number(spare)} more can fail."
            if spare > 0
            else "They stop if one more node fails."
        )
        return SummaryTile("Nodes", value, f"Writes continue. {tolerance}", "warn")
    if not spare:
        single_node_note = "This is the only voter, so writes stop while it is down."
        return SummaryTile(
            "Nodes", value, single_node_note if online == 1 else "If one fails, writes stop."
        )
    return SummaryTile(
        "Nodes", value, f"{spell_out_number(spare)} can fail without stopping writes."
    )


def explain_schedule_hold(status: StatusJson) -> str:
    """Explain why scheduled backups are on hold, or return "" if they run."""
    hold = next(iter_backup_holds(status), None)
    return f"On hold {hold.condition}." if hold else ""


def summarize_newest_backup(
    status: StatusJson, health: Health, backups: BackupStatusJson, now_ms: int
) -> SummaryTile:
    """Summarize the age of the newest backup.

    If no offsite destination has it, report the newest backup that is offsite instead.
    """
    next_at = backups["next_run"]
    note = "Automatic backups are off."
    if next_at is not None:
        note = (
            explain_schedule_hold(status) or f"The next one is {format_due_time(next_at, now_ms)}."
        )
    snapshots = [
        snapshot for snapshot in backups["snapshots"] if "ok" in snapshot["copies"].values()
    ]
    if _may_have_unrecorded_backups(health, backups):
        return SummaryTile("Newest backup", "Unknown", note, "none")
    if backups["snapshots"] and not snapshots:
        return SummaryTile("Newest backup", "None confirmed", note, "bad")
    if not snapshots:
        return SummaryTile("Newest backup", "None yet", note, "warn" if next_at else "bad")
    offsite = [n for n, destination in backups["destinations"].items() if destination["offsite"]]
    is_late = any(alert["name"] == "backup_overdue" for alert in health.alerts)
    tone: Tone = "bad" if is_late else "ok"
    newest = snapshots[0]
    name = "Newest backup"
    if offsite and not _is_stored_at_any_destination(newest, offsite):
        newest_offsite = next(
            (
                snapshot
                for snapshot in snapshots
                if _is_stored_at_any_destination(snapshot, offsite)
            ),
            None,
        )
        if newest_offsite is None:
            states = {each["copies"].get(place) for each in snapshots for place in offsite}
            value = "None confirmed" if "unverified" in states else "None yet"
            return SummaryTile("Newest backup offsite", value, note, "bad")
        newest = newest_offsite
        name = "Newest backup offsite"
        tone = "bad" if is_late else "warn"
    at = newest["created_at"]
    return SummaryTile(name, format_time_ago(at, now_ms, "old"), note, tone, at)


def _may_have_unrecorded_backups(health: Health, backups: BackupStatusJson) -> bool:
    """Check whether the node has no record to go by, as after a restore."""
    return not backups["snapshots"] and health.recovery_point is None


def _is_stored_at_any_destination(snapshot: RedundancyJson, destinations: Sequence[str]) -> bool:
    return any(snapshot["copies"].get(name) == "ok" for name in destinations)


def summarize_copies(health: Health, backups: BackupStatusJson) -> SummaryTile:
    """Summarize where the newest backup is stored and whether it meets the 3-2-1 rule."""
    if _may_have_unrecorded_backups(health, backups):
        return SummaryTile("Copies", "Unknown", "No backup is recorded yet.", "none")
    if not backups["snapshots"]:
        return SummaryTile(
            "Copies", "None", "Keep three copies on two media, with one offsite.", "bad"
        )
    newest = backups["snapshots"][0]
    shortfalls = backups["lacks"]
    node_names = list_nodes_with_copy(newest)
    icons = _build_backup_location_icons(newest, backups["destinations"])
    if not shortfalls:
        note = "Three copies, two media, one offsite."
        return SummaryTile("Copies", "3-2-1 rule met", note, copies=icons)
    if is_unverified(newest):
        note = "The newest backup is stored, but no copy has been checked."
        return SummaryTile("Copies", "Not verified yet", note, "warn", copies=icons)
    states = list(newest["copies"].values())
    verified_count = states.count("ok")
    is_uploading = "pending" in states and "failed" not in states
    summary = f"Below the 3-2-1 rule: {', '.join(shortfalls)}."
    if verified_count == len(node_names) == 1 and "unverified" not in states:
        summary = f"The newest backup is on {node_names[0]} only."
    value = (
        f"{verified_count} of {_REQUIRED_COPIES}"
        if verified_count < _REQUIRED_COPIES
        else "3-2-1 rule not met"
    )
    tone: Tone = "bad" if verified_count < 2 and not is_uploading else "warn"
    return SummaryTile("Copies", value, summary, tone, copies=icons)


def _build_backup_location_icons(
    newest_snapshot: RedundancyJson, destinations: Mapping[str, DestinationJson]
) -> tuple[CopyIcon, ...]:
    """Return the icons of the nodes and then of the destinations, with offsite ones last."""
    icons = [
        CopyIcon(
            0,
            is_node=True,
            is_first_offsite=False,
            is_missing=not list_nodes_with_copy(newest_snapshot),
        )
    ]
    has_seen_offsite = False
    for name, destination in sorted(destinations.items(), key=lambda item: item[1]["offsite"]):
        is_first = destination["offsite"] and not has_seen_offsite
        has_seen_offsite = has_seen_offsite or is_first
        x = icons[-1].x + _WIDTH + (_GAP if is_first else 0)
        is_missing = newest_snapshot["copies"].get(name) != "ok"
        icons.append(CopyIcon(x, is_node=False, is_first_offsite=is_first, is_missing=is_missing))
    return tuple(icons)


def summarize_restore_test(
    status: StatusJson,
    backups: BackupStatusJson,
    tests: Sequence[RestoreTestJson],
    next_at: str | None,
    now_ms: int,
) -> SummaryTile:
    """Summarize the result and time of the last restore test."""
    last = backups["last_test"]
    note = "No test is scheduled."
    if next_at is not None:
        hold = explain_schedule_hold({**status, "alerts": []})  # A collision stops only backups.
        note = hold or f"The next one is {format_due_time(next_at, now_ms)}."
    if last is None:
        return SummaryTile("Restore test", "None yet", note, "warn")
    if last["verdict"] == "passed":
        at = last["started_at"]
        return SummaryTile("Restore test", f"Passed {format_time_ago(at, now_ms)}", note, at=at)
    passed = next((test for test in tests if test["verdict"] == "passed"), None)
    if passed is not None:
        note = f"The last successful test was on {format_date(passed['started_at'], now_ms)}."
    is_bad = last["verdict"] == "failed"
    value = (
        f"{'Failed' if is_bad else 'Inconclusive'} {format_time_ago(last['started_at'], now_ms)}"
    )
    return SummaryTile("Restore test", value, note, "bad" if is_bad else "warn", last["started_at"])
