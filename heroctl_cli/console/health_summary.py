"""The console's headline: the most important fact about the cluster's health."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from heroctl_core.base.formatting import format_age, format_count
from heroctl_core.released_messages import UNREADABLE_BACKUPS, UNREADABLE_RECOVERY_POINT
from heroctl_core.responses.backups import RecoveryPointJson
from heroctl_core.responses.cluster import (
    ActiveAlertJson,
    MemberJson,
    StatusJson,
)

from ..cluster.joining import is_waiting_to_join
from .formatting import format_since_time
from .page import StatusBadge

_NUMBER_WORDS: Final = (
    "No",
    "One",
    "Two",
    "Three",
    "Four",
    "Five",
    "Six",
    "Seven",
    "Eight",
    "Nine",
)
# Critical alerts about the cluster itself, rather than about its backups.
_CLUSTER_ALERTS: Final = frozenset(
    {"read_only", "state_differs", "contested", "certificate_expired"}
)


@dataclass(frozen=True, slots=True)
class SentencePart:
    """A fragment of a sentence. Key figures are shown in bold."""

    text: str
    is_bold: bool = False


Sentence = tuple[SentencePart, ...]


@dataclass(frozen=True, slots=True)
class HealthSummary:
    """The health of the cluster: a headline in `state` and an explanation in `sentence`."""

    state: StatusBadge
    sentence: Sentence


def summarize_health(
    status: StatusJson, now_ms: int, *, steps_left: str = "", recovery_s: int | None = None
) -> HealthSummary:
    """Return the health summary for the most serious condition that applies.

    The overview page also passes the remaining setup steps and the duration of the last successful
    restore test.
    """
    if is_waiting_to_join(status):
        text = "This node has not joined a cluster, so it knows nothing about the cluster's health."
        return HealthSummary(StatusBadge("warn", "Not a member yet"), (SentencePart(text),))
    if not status["has_quorum"]:
        return HealthSummary(
            StatusBadge("bad", "The cluster is read-only"), _describe_lost_quorum(status, now_ms)
        )
    if status.get("is_rehearsal"):
        text = "This cluster makes no backups and sends no alerts. Do not use it in production."
        return HealthSummary(StatusBadge("warn", "This is a rehearsal"), (SentencePart(text),))
    if status["is_paused"]:
        explanation = (
            "Backups, alerts and expiry are suspended until you run heroctl cluster resume."
        )
        return HealthSummary(
            StatusBadge("warn", "Paused since the restore"), (SentencePart(explanation),)
        )
    if filter_alerts(status, "critical"):
        names = {alert.get("name") for alert in filter_alerts(status, "critical")}
        cluster_note = "The cluster itself is healthy." if names.isdisjoint(_CLUSTER_ALERTS) else ""
        return HealthSummary(
            StatusBadge("bad", "Not safe"),
            (*describe_data_loss(status), *_make_sentence_unless_empty(cluster_note)),
        )
    if status["fencing"] == "unconfirmed":
        text = "Backups are on hold until the old cluster is known to be gone. See heroctl status."
        return HealthSummary(
            StatusBadge("warn", "Unconfirmed since the restore"), (SentencePart(text),)
        )
    if (point := _get_known_recovery_point(status)) is None:
        return _summarize_unknown_recovery_point(status)
    if is_restore_untested(status):
        return HealthSummary(
            StatusBadge("warn", "Not safe yet"),
            (*describe_data_loss(status), *_make_sentence_unless_empty(steps_left)),
        )
    if point["seconds"] is None or point.get("lowered"):
        return HealthSummary(StatusBadge("bad", "Not safe"), describe_data_loss(status))
    safe = (*describe_data_loss(status), *_describe_restore_duration(recovery_s))
    if warnings := filter_alerts(status, "warning"):
        headline = f"Safe, with {format_count(len(warnings), 'warning')}"
        return HealthSummary(StatusBadge("warn", headline), safe)
    if unreachable := sum(not member["is_connected"] for member in status["members"]):
        return HealthSummary(
            StatusBadge("warn", f"Safe, with {format_count(unreachable, 'node')} unreachable"), safe
        )
    if notices := status.get("warnings"):
        return HealthSummary(
            StatusBadge("warn", f"Safe, with {format_count(len(notices), 'warning')}"), safe
        )
    return HealthSummary(StatusBadge("ok", "Healthy"), safe)


def _get_known_recovery_point(status: StatusJson) -> RecoveryPointJson | None:
    point = status.get("recovery_point")
    return None if point is None or point.get("text") == UNREADABLE_RECOVERY_POINT else point


def _summarize_unknown_recovery_point(status: StatusJson) -> HealthSummary:
    if any(warning.startswith(UNREADABLE_BACKUPS) for warning in status.get("warnings", ())):
        text = "The recovery point is unknown. To find out why, run heroctl backup doctor."
        return HealthSummary(
            StatusBadge("bad", "The backups cannot be read"), (SentencePart(text),)
        )
    text = "The recovery point is unknown until this node has a record of a readable backup."
    return HealthSummary(StatusBadge("none", "Not known yet"), (SentencePart(text),))


def is_restore_untested(status: StatusJson) -> bool:
    """Check whether the cluster has never passed a restore test."""
    return "restore_tested_at" in status and status["restore_tested_at"] is None


def filter_alerts(status: StatusJson, severity: str) -> Sequence[ActiveAlertJson]:
    """Return the active alerts of one severity. Older nodes report no alerts."""
    return [alert for alert in status.get("alerts", ()) if alert["severity"] == severity]


def list_voters(status: StatusJson) -> Sequence[MemberJson]:
    """Return the members that vote."""
    return [member for member in status["members"] if member["voter"]]


def count_spare_voters(status: StatusJson) -> int:
    """Count the reachable voters beyond a majority; the result is negative without one."""
    members = list_voters(status)
    return sum(member["is_connected"] for member in members) - (len(members) // 2 + 1)


def spell_out_number(number: int) -> str:
    """Spell out a number below ten, capitalized for the start of a sentence."""
    return _NUMBER_WORDS[number] if number < len(_NUMBER_WORDS) else str(number)


def describe_data_loss(status: StatusJson) -> Sentence:
    """Describe the data that a site loss would cost, using the recovery point in the status."""
    point = _get_known_recovery_point(status)
    if point is None:
        return ()
    scenario = "the whole site were lost" if point["offsite"] else "every node were lost"
    prefix = SentencePart(f"If {scenario} now, you would lose ")
    if point["seconds"] is None:
        where = "offsite" if point["offsite"] else "elsewhere"
        usable = "usable " if point.get("lowered") else ""
        return (
            prefix,
            SentencePart("everything", is_bold=True),
            SentencePart(f": there is no {usable}backup {where}."),
        )
    end = f", provided that {point['condition']}." if point.get("condition") else "."
    if not point["seconds"]:
        return prefix, SentencePart("nothing", is_bold=True), SentencePart(end)
    if point.get("lowered"):
        end = f", because newer backups are unusable{end}"
    bound = "at most " if point["at_most"] else ""
    lost = SentencePart(format_age(point["seconds"], round_up=point["at_most"]), is_bold=True)
    return prefix, SentencePart(f"{bound}the last "), lost, SentencePart(f" of changes{end}")


def _make_sentence_unless_empty(text: str) -> Sentence:
    return (SentencePart(f" {text}"),) if text else ()


def _describe_restore_duration(recovery_s: int | None) -> Sentence:
    if recovery_s is None:
        return ()
    return (
        SentencePart(" The last successful restore test took "),
        SentencePart(format_age(recovery_s), is_bold=True),
        SentencePart("."),
    )


def _describe_lost_quorum(status: StatusJson, now_ms: int) -> Sentence:
    members = list_voters(status)
    at = SentencePart(format_since_time(status["mode_since"], now_ms), is_bold=True)
    unreachable_count = sum(not member["is_connected"] for member in members)
    missing = -count_spare_voters(status)
    if missing <= 0:
        return (
            SentencePart("There has been no leader since "),
            at,
            SentencePart(". Check the nodes' disks and network."),
        )
    unreachable, total, needed = (
        spell_out_number(n).lower() for n in (unreachable_count, len(members), missing)
    )
    # This node may be the one that is cut off, so the others are not said to be down.
    reason = f"It cannot reach {unreachable} of {total} nodes. Start or reconnect {needed} of them."
    return SentencePart("This node has had no quorum since "), at, SentencePart(". " + reason)
