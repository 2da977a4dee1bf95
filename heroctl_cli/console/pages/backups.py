"""The page of backups: what there is, what a restore of one would do, and what to type."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final
from urllib.parse import urlencode

from heroctl_core.base.formatting import counted
from heroctl_core.client.http_client import path_of
from heroctl_core.errors import UsageError

from .. import copies, recovery
from ..cluster import Cluster
from ..facts import Fact, explain_standstill
from ..formatting import day, moment, number
from ..listing import Pages
from ..page import Page, Request
from ..restoring import Plans, Restore, restore_of

_PER_PAGE: Final = 14
_TESTS: Final = 5
_PLANS: Final = Plans()


@dataclass(frozen=True, slots=True)
class Backups:
    """The page. `ask` is the way to the plan of `restore`; `first`: the place of the first row."""

    answer: str
    facts: tuple[Fact, ...]
    matrix: copies.Matrix
    pages: Pages
    first: int
    restore: Restore | None
    is_only_on_nodes: bool  # No destination has the chosen backup.
    ask: str
    any_second_days: int
    year: recovery.Year | None
    tests: tuple[recovery.Test, ...]


def read(cluster: Cluster, request: Request) -> Page:
    """The page as it is now, with the backup that was chosen."""
    found = cluster.get(path_of("backup", "status"), of_node=True)
    schedule = cluster.get(path_of("backup", "schedule"), of_node=True)
    tests = cluster.allowed(path_of("backup", "tests"), of_node=True)
    if (asked := request.query.get("plan")) is not None:
        _PLANS.ask(cluster, asked, request.now_ms)
    model = backups(
        cluster.status, found, schedule, tests["items"] if tests else (), request, _PLANS
    )
    return Page("Backups", "backups.html", model)


def act(cluster: Cluster, request: Request) -> None:
    """Begins a backup or a restore test."""
    what = request.form.get("do")
    if what not in ("runs", "tests"):
        raise UsageError("this page begins backups and restore tests")
    cluster.write("POST", path_of("backup", what), {})


def backups(
    status: Mapping[str, Any],
    found: Mapping[str, Any],
    schedule: Mapping[str, Any],
    tests: Sequence[Mapping[str, Any]],
    request: Request,
    plans: Plans,
) -> Backups:
    """The page that these answers make."""
    now_ms, total = request.now_ms, len(found["snapshots"])
    first = request.first if request.first <= total else 1  # old ones are deleted meanwhile
    all_of = copies.matrix(found, 1, total).rows
    good = [backup for backup in all_of if backup.can_be_chosen]
    asked = request.query.get("of")
    chosen = next((each for each in good if each.name == asked), next(iter(good), None))
    shown, name = copies.matrix(found, first, _PER_PAGE), chosen.name if chosen else ""
    return Backups(
        _answer(len(good), total),
        _facts(status, found, schedule, now_ms),
        shown,
        _pages(first, len(shown.rows), total, asked),
        first,
        None if chosen is None else restore_of(chosen, tests, plans.get(name, now_ms)),
        chosen is not None and all(copy.tone != "ok" for copy in chosen.copies[1:]),
        "?" + urlencode({"of": name, "from": first, "plan": name}),
        schedule.get("keeps", {}).get("every_second_days", 0),
        recovery.year_of(tests, now_ms) if tests else None,
        recovery.newest_first(tests, _TESTS),
    )


def _answer(good: int, total: int) -> str:
    if not total:
        return "There is no backup yet."
    if good == total:
        return "Every backup has a confirmed copy."
    return f"{number(good)} of {number(total)} backups have a confirmed copy."


def _pages(first: int, shown: int, total: int, chosen: str | None) -> Pages:
    def link(place: int) -> str:
        return "?" + urlencode({"from": place} | ({"of": chosen} if chosen else {}))

    last = first + shown - 1
    return Pages(
        f"{number(first)}–{number(last)} of {number(total)}" if total > _PER_PAGE else "",
        next=link(last + 1) if last < total else "",
        back=link(max(1, first - _PER_PAGE)) if first > 1 else "",
    )


def _facts(
    status: Mapping[str, Any], found: Mapping[str, Any], schedule: Mapping[str, Any], now_ms: int
) -> tuple[Fact, ...]:
    keys = (_key(key, now_ms) for key in found.get("keys", ())[:1])
    return (_next(status, found, schedule, now_ms), _changes(found), _kept(found, schedule), *keys)


def _next(
    status: Mapping[str, Any], found: Mapping[str, Any], schedule: Mapping[str, Any], now_ms: int
) -> Fact:
    if found["next_run"] is None:
        return Fact("Next backup", "None", "Automatic backups are off.", "bad")
    if reason := explain_standstill(status):
        return Fact("Next backup", "On hold", reason, "warn")
    words = schedule["words"]
    told = f"{words[0].upper()}{words[1:]}."
    return Fact("Next backup", moment(found["next_run"], now_ms), told)


def _changes(found: Mapping[str, Any]) -> Fact:
    """How much each place lacks, by the numbers of `heroctl backup status`."""
    if (exposure := found.get("exposure")) is None:
        note = "With backup.continuous they are sent between two backups."
        return Fact("Changes since the newest", "Not stored", note)
    places = exposure["destinations"].items()
    lacks = ", ".join(f"{name} {each['lacks_s']:.0f} s" for name, each in places)
    if problems := [f"{name}: {each['problem']}" for name, each in places if each.get("problem")]:
        return Fact("Changes not yet there", lacks, "; ".join(problems), "warn")
    limit = " These are upper bounds; the leader knows more." if exposure.get("at_most") else ""
    return Fact("Changes not yet there", lacks, f"They are sent at a fixed interval.{limit}")


def _kept(found: Mapping[str, Any], schedule: Mapping[str, Any]) -> Fact:
    keeps = schedule.get("keeps", {})
    spans = ("daily", "weekly", "monthly", "yearly")
    more = [f"{keeps[span]} {span}" for span in spans if keeps.get(span)]
    note = (
        f"Then {', '.join(more)} ones."
        if more
        else "Older ones are deleted, except the newest few."
    )
    if found["next_run"] is None:
        note = "Nothing is deleted while automatic backups are off."
    return Fact("Kept", counted(keeps.get("retention_days", 0), "day"), note)


def _key(key: Mapping[str, Any], now_ms: int) -> Fact:
    if key["copied_at"] is None:
        return Fact("Key", key["key_id"], "Nobody has shown a copy of it.", "warn")
    told = f"{key['by'] or 'Somebody'} showed a copy of it on {day(key['copied_at'], now_ms)}."
    return Fact("Key", key["key_id"], told)
