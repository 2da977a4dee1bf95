"""The four facts of the first page: nodes, newest backup, copies, restore test. Pure."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final

from .copies import on_nodes
from .formatting import ago, day, due
from .health_summary import Status, alerts_of, count_spare_voters, in_words, voters
from .page import Tone

Answer = Mapping[str, Any]
_COPIES: Final = 3
_WIDTH, _GAP = 14, 11  # of a place in the picture, and before what is offsite
_OVERDUE: Final = frozenset({"backup_overdue", "copy_failed", "backup_failed"})


@dataclass(frozen=True, slots=True)
class Copy:
    """One place in the picture of copies, from `x` on. A node is round; a line is before the first
    one that is offsite."""

    x: int
    is_node: bool
    is_away: bool  # the first offsite one
    lacks: bool  # the newest backup


@dataclass(frozen=True, slots=True)
class Fact:
    """One of them: `now` is what holds, `note` what follows. `at`: the time that is meant."""

    name: str
    now: str
    note: str
    tone: Tone = "ok"
    at: str = ""
    copies: tuple[Copy, ...] = ()


def nodes(status: Status) -> Fact:
    """How many work, and how many more may fail."""
    all_of = voters(status)
    working = sum(member["is_connected"] for member in all_of)
    needed = len(all_of) // 2 + 1
    spare, now = count_spare_voters(status), f"{working} of {len(all_of)} work"
    if spare < 0:
        return Fact("Nodes", now, f"Writes have stopped until {needed} work.", "bad")
    if not status["has_quorum"]:
        return Fact("Nodes", now, "Writes have stopped, although a majority is reachable.", "bad")
    if working < len(all_of):
        more = f"{in_words(spare)} more may fail." if spare else "If one more fails, they stop."
        return Fact("Nodes", now, f"Writes go on. {more}", "warn")
    if not spare:
        alone = "It is alone: while it is away, nothing can be written."
        return Fact("Nodes", now, alone if working == 1 else "If one fails, writes stop.")
    return Fact("Nodes", now, f"{in_words(spare)} may fail, and writes go on.")


def explain_standstill(status: Status) -> str:
    """Say why no scheduled backup or restore test begins now; return "" if they do."""
    if not status["has_quorum"]:
        return "None begins without a quorum."
    return "None begins while the cluster is paused." if status["is_paused"] else ""


def newest_backup(status: Status, backups: Answer, now_ms: int) -> Fact:
    """How old it is; where offsite places lack it, how old the newest is that is there."""
    next_at = backups["next_run"]
    note = "Automatic backups are off."
    if next_at is not None:
        note = explain_standstill(status) or f"The next one is {due(next_at, now_ms)}."
    snapshots = [each for each in backups["snapshots"] if "ok" in each["copies"].values()]
    if backups["snapshots"] and not snapshots:
        return Fact("Newest backup", "None confirmed", note, "bad")
    if not snapshots:
        return Fact("Newest backup", "None yet", note, "warn" if next_at else "bad")
    offsite = [n for n, place in backups.get("destinations", {}).items() if place["offsite"]]
    is_late = any(alert["name"] in _OVERDUE for alert in alerts_of(status, "critical"))
    tone: Tone = "bad" if is_late else "ok"
    newest, name = snapshots[0], "Newest backup"
    if offsite and not _is_at(newest, offsite):
        away = next((each for each in snapshots if _is_at(each, offsite)), None)
        if away is None:
            return Fact("Newest backup offsite", "None yet", note, "bad")
        newest, name, tone = away, "Newest backup offsite", "bad" if is_late else "warn"
    at = newest["created_at"]
    return Fact(name, f"{ago(at, now_ms).removesuffix(' ago')} old", note, tone, at)


def _is_at(snapshot: Answer, places: Sequence[str]) -> bool:
    return any(snapshot["copies"].get(name) == "ok" for name in places)


def copies(backups: Answer) -> Fact:
    """Whether the rule 3-2-1 holds for the newest backup, and a picture of where it is."""
    if not backups["snapshots"]:
        return Fact("Copies", "None", "Three copies, two media, one offsite is the rule.", "bad")
    newest, lacks = backups["snapshots"][0], backups["lacks"]
    here, picture = on_nodes(newest), _picture(newest, backups.get("destinations", {}))
    if not lacks:
        note = "Three copies, two media, one offsite."
        return Fact("Copies", "3-2-1 holds", note, copies=picture)
    states = list(newest["copies"].values())
    good, is_on_its_way = states.count("ok"), "pending" in states and "failed" not in states
    told = f"It falls short: {', '.join(lacks)}."
    if good == len(here) == 1:
        told = f"The newest is on {here[0]} only."
    words = f"{good} of {_COPIES}" if good < _COPIES else "3-2-1 does not hold"
    tone: Tone = "bad" if good < 2 and not is_on_its_way else "warn"
    return Fact("Copies", words, told, tone, copies=picture)


def _picture(newest: Answer, places: Mapping[str, Answer]) -> tuple[Copy, ...]:
    """The nodes, then the destinations, those that are offsite last."""
    found = [Copy(0, is_node=True, is_away=False, lacks=not on_nodes(newest))]
    is_away = False
    for name, place in sorted(places.items(), key=lambda item: item[1]["offsite"]):
        is_first = place["offsite"] and not is_away
        is_away = is_away or is_first
        x = found[-1].x + _WIDTH + (_GAP if is_first else 0)
        lacks = newest["copies"].get(name) != "ok"
        found.append(Copy(x, is_node=False, is_away=is_first, lacks=lacks))
    return tuple(found)


def restore_test(
    status: Status, backups: Answer, tests: Sequence[Answer], next_at: str | None, now_ms: int
) -> Fact:
    """How the last one went, and when."""
    last = backups["last_test"]
    note = "None is planned."
    if next_at is not None:
        note = explain_standstill(status) or f"The next one is {due(next_at, now_ms)}."
    if last is None:
        return Fact("Restore test", "None yet", note, "warn")
    if last["verdict"] == "passed":
        at = last["started_at"]
        return Fact("Restore test", f"Passed {ago(at, now_ms)}", note, at=at)
    passed = next((test for test in tests if test["verdict"] == "passed"), None)
    if passed is not None:
        note = f"The last that passed is of {day(passed['started_at'], now_ms)}."
    is_bad = last["verdict"] == "failed"
    words = f"{'Failed' if is_bad else 'No verdict'} {ago(last['started_at'], now_ms)}"
    return Fact("Restore test", words, note, "bad" if is_bad else "warn", last["started_at"])
