"""The first sentence of the console: the first thing that holds, and what it means. Pure."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final

from heroctl_core.base.formatting import age, counted

from .formatting import since
from .page import State

Status = Mapping[str, Any]  # the answer of /v1/status
_IN_WORDS: Final = ("No", "One", "Two", "Three", "Four", "Five", "Six", "Seven", "Eight", "Nine")
# Critical alerts about the cluster itself, rather than about its backups.
_CLUSTER_ALERTS: Final = frozenset(
    {"read_only", "state_differs", "contested", "certificate_expired"}
)


@dataclass(frozen=True, slots=True)
class Part:
    """A piece of a sentence; `is_bold`: what one looks for in it."""

    text: str
    is_bold: bool = False


Sentence = tuple[Part, ...]


@dataclass(frozen=True, slots=True)
class Verdict:
    """How the cluster is: `state` has the first words, `sentence` what they mean."""

    state: State
    sentence: Sentence


def verdict(
    status: Status, now_ms: int, *, steps_left: str = "", recovery_s: int | None = None
) -> Verdict:
    """What holds first. For the first page also which steps a new cluster has left, and how long a
    restore takes."""
    if not status["has_quorum"]:
        return Verdict(State("bad", "Nothing can be written"), _who_is_away(status, now_ms))
    if status.get("is_rehearsal"):
        text = "This cluster makes no backups and sends no alerts. Do not use it in production."
        return Verdict(State("warn", "This is a rehearsal"), (Part(text),))
    if status["is_paused"]:
        told = "No backups, no alerts, and nothing expires, until you type heroctl cluster resume."
        return Verdict(State("warn", "Paused since the restore"), (Part(told),))
    if alerts_of(status, "critical"):
        names = {alert.get("name") for alert in alerts_of(status, "critical")}
        works = "The cluster itself works." if names.isdisjoint(_CLUSTER_ALERTS) else ""
        return Verdict(State("bad", "Not safe"), (*loss(status), *_also(works)))
    if "recovery_point" not in status:
        told = "This node has just started, or is of a release that does not say it."
        return Verdict(State("none", "Not known yet"), (Part(told),))
    if is_new(status):
        return Verdict(State("warn", "Not safe yet"), (*loss(status), *_also(steps_left)))
    if status["recovery_point"]["seconds"] is None:
        return Verdict(State("bad", "Not safe"), loss(status))
    safe = (*loss(status), *_restore(recovery_s))
    if warnings := alerts_of(status, "warning"):
        words = f"Safe, with {counted(len(warnings), 'warning')}"
        return Verdict(State("warn", words), safe)
    if away := sum(not member["is_connected"] for member in status["members"]):
        return Verdict(State("warn", f"Safe, with {counted(away, 'node')} away"), safe)
    if notices := status.get("warnings"):
        return Verdict(State("warn", f"Safe, with {counted(len(notices), 'warning')}"), safe)
    return Verdict(State("ok", "All is well"), safe)


def is_new(status: Status) -> bool:
    """Whether no backup of the cluster has ever been restored."""
    return "restore_tested_at" in status and status["restore_tested_at"] is None


def alerts_of(status: Status, severity: str) -> Sequence[Mapping[str, Any]]:
    """Those that hold; an older node tells none."""
    return [alert for alert in status.get("alerts", ()) if alert["severity"] == severity]


def voters(status: Status) -> Sequence[Mapping[str, Any]]:
    """The members whose majority decides."""
    return [member for member in status["members"] if member["voter"]]


def count_spare_voters(status: Status) -> int:
    """Count the reachable voters beyond a majority; the result is negative without one."""
    members = voters(status)
    return sum(bool(member["is_connected"]) for member in members) - (len(members) // 2 + 1)


def in_words(number: int) -> str:
    """A small number at the begin of a sentence."""
    return _IN_WORDS[number] if number < len(_IN_WORDS) else str(number)


def loss(status: Status) -> Sentence:
    """What a fire would take: the number of `heroctl status`."""
    point = status.get("recovery_point")
    if point is None:  # an older node does not know it
        return ()
    fire = "everything burned" if point["offsite"] else "every node were lost"
    begin = Part(f"If {fire} now, you would lose ")
    if point["seconds"] is None:
        where = "offsite" if point["offsite"] else "elsewhere"
        return begin, Part("everything", is_bold=True), Part(f": there is no backup {where}.")
    end = f", provided that {point['condition']}." if point.get("condition") else "."
    if not point["seconds"]:
        return begin, Part("nothing", is_bold=True), Part(end)
    most = "at most " if point["at_most"] else ""
    lost = Part(age(point["seconds"], round_up=point["at_most"]), is_bold=True)
    return begin, Part(f"{most}the last "), lost, Part(f" of changes{end}")


def _also(text: str) -> Sentence:
    return (Part(f" {text}"),) if text else ()


def _restore(recovery_s: int | None) -> Sentence:
    if recovery_s is None:
        return ()
    return (
        Part(" The last successful restore test took "),
        Part(age(recovery_s), is_bold=True),
        Part("."),
    )


def _who_is_away(status: Status, now_ms: int) -> Sentence:
    all_of, at = voters(status), Part(since(status["mode_since"], now_ms), is_bold=True)
    away = sum(not member["is_connected"] for member in all_of)
    missing = -count_spare_voters(status)
    if missing <= 0:
        return Part("No node leads since "), at, Part(". Look at their disks and their network.")
    unreachable, total, needed = (in_words(n).lower() for n in (away, len(all_of), missing))
    # This node may be the one that is cut off, so the others are not said to be down.
    reason = f"It cannot reach {unreachable} of {total} nodes. Start or reconnect {needed} of them."
    return Part("This node has had no quorum since "), at, Part(". " + reason)
