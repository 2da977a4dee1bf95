"""The facts, pictures and steps of the first pages, from values to values."""

from __future__ import annotations

from datetime import UTC, datetime
from typing import Any

import pytest

from heroctl_cli.console import charts, copies, facts, next_steps, recovery

NOW = datetime(2026, 12, 23, 7, 12, tzinfo=UTC)
NOW_MS = int(NOW.timestamp() * 1000)
PLACES = {"near": {"offsite": False}, "far": {"offsite": True}}


def status(*connected: bool, has_quorum: bool = True) -> dict[str, Any]:
    """A cluster of these voters, and a learner that says nothing of writes."""
    members = [{"name": "n", "voter": True, "is_connected": each} for each in connected]
    learner = {"name": "l", "voter": False, "is_connected": False}
    return {"members": [*members, learner], "has_quorum": has_quorum, "alerts": []}


@pytest.mark.parametrize(
    ("given", "now", "note", "tone"),
    [
        (status(True, True, True), "3 of 3 online", "One can fail without stopping writes.", "ok"),
        (status(*[True] * 5), "5 of 5 online", "Two can fail without stopping writes.", "ok"),
        (status(True, True), "2 of 2 online", "If one fails, writes stop.", "ok"),
        (
            status(True, True, False),
            *("2 of 3 online", "Writes continue. They stop if one more node fails.", "warn"),
        ),
        (
            status(*[True] * 4, False),
            *("4 of 5 online", "Writes continue. One more can fail.", "warn"),
        ),
        (
            status(True, False, False, has_quorum=False),
            *("1 of 3 online", "Writes have stopped until 2 are online.", "bad"),
        ),
    ],
)
def test_how_many_nodes_may_fail(given: Any, now: str, note: str, tone: str) -> None:
    """What people ask when one of them blinks."""
    fact = facts.summarize_nodes(given)
    assert (fact.value, fact.note, fact.tone) == (now, note, tone)


def snapshot(created_at: str = "2026-12-23T03:00:02Z", **states: str) -> dict[str, Any]:
    """One that the first node has, too."""
    held = {"local@node-1": "ok", **states}
    return {"name": created_at, "created_at": created_at, "size_bytes": 1, "copies": held}


@pytest.mark.parametrize(
    ("states", "lacks", "now", "note"),
    [
        (
            {"near": "ok", "far": "ok"},
            [],
            "3-2-1 rule met",
            "Three copies, two media, one offsite.",
        ),
        (
            {"near": "failed", "far": "pending"},
            *(["1 of 3 copies"], "1 of 3", "The newest backup is on node-1 only."),
        ),
        (
            {"near": "ok", "far": "missing"},
            *(["2 of 3 copies", "no copy offsite"], "2 of 3"),
            "Below the 3-2-1 rule: 2 of 3 copies, no copy offsite.",
        ),
    ],
)
def test_where_the_newest_backup_is(
    states: dict[str, str], lacks: list[str], now: str, note: str
) -> None:
    """In words and as a picture: round for the nodes, and what is offsite behind a line."""
    found = {"snapshots": [snapshot(**states)], "lacks": lacks, "destinations": PLACES}
    fact = facts.summarize_copies(found)
    assert (fact.value, fact.note) == (now, note)
    assert fact.tone == {"3-2-1 rule met": "ok", "1 of 3": "bad", "2 of 3": "warn"}[now]
    node, near, far = fact.copies
    assert [each.is_missing for each in fact.copies] == [
        False,
        *(s != "ok" for s in states.values()),
    ]
    assert (
        node.is_node
        and far.is_first_offsite
        and not near.is_first_offsite
        and far.x - near.x > near.x - node.x
    )


def test_a_backup_that_is_still_being_copied_is_no_alarm() -> None:
    """Each one is for some seconds."""
    newest = snapshot(near="pending", far="pending")
    found = {"snapshots": [newest], "lacks": ["1 of 3 copies"], "destinations": PLACES}
    assert facts.summarize_copies(found).tone == "warn"


@pytest.mark.parametrize(
    ("state", "word", "tone"),
    [
        ("ok", "ok", "ok"),
        ("pending", "uploading", "warn"),
        ("missing", "missing", "warn"),
        ("stale", "stale", "warn"),
        ("unverified", "not verified", "none"),
        ("failed", "failed", "bad"),
    ],
)
def test_the_words_for_a_copy(state: str, word: str, tone: str) -> None:
    """The same on every page; one that this key may only write is told apart."""
    found = {"snapshots": [snapshot(near=state)], "destinations": {"near": {"offsite": False}}}
    [row] = copies.build_backup_table(found, 1, 4).rows
    assert (row.copies[1].label, row.copies[1].tone) == (word, tone)
    found["snapshots"][0]["unread"] = ["near"]
    assert copies.build_backup_table(found, 1, 4).rows[0].copies[1].label == "ok, not read back"


def test_a_year_of_restore_tests() -> None:
    """The newest of each month; one that failed has a mark, and the line is broken there."""
    tests = [
        {"started_at": f"{day}T04:00:00Z", "verdict": verdict, "recovery_s": took}
        for day, verdict, took in (
            ("2026-12-14", "passed", 38.4),
            ("2026-12-02", "failed", None),
            ("2026-11-14", "failed", None),
            ("2026-10-14", "passed", 19.0),
            ("2025-12-30", "passed", 99.0),
        )
    ]
    year = recovery.build_recovery_chart(tests, NOW_MS)
    assert [month.name for month in year.months][::11] == ["Jan", "Dec"]
    assert [month.seconds for month in year.months[-3:]] == [19, None, 38]
    assert year.months[-2].state is not None and year.months[-2].state.label == "failed"
    assert year.line == "M950 41.6M1150 11.2" and year.dots == "M950 41.6h0M1150 11.2h0"
    assert recovery.find_last_recovery_time_s(tests) == 38


def test_seven_days_as_a_line() -> None:
    """Up to now, whatever is older left out; a rate does not fall below nothing after a restore."""
    hour = 3_600_000
    values = {NOW_MS - ago * hour: float(value) for ago, value in ((200, 9), (84, 0), (0, 600))}
    found = charts.build_line_chart("Writes", values, NOW_MS, charts.format_count, top=600.0)
    assert found is not None
    assert (found.value, found.secondary_label, found.points) == (
        "600",
        "max 600",
        "350,48.0 700,0.0",
    )
    assert charts.build_line_chart("Writes", {NOW_MS: 1.0}, NOW_MS, charts.format_count) is None
    rising = {0: 0.0, 60_000: 6.0, 120_000: 2.0}
    assert charts.compute_rates_per_minute(rising) == {60_000: 6.0, 120_000: 0.0}


def test_an_alert_reads_as_a_sentence() -> None:
    """Times as people say them, a backup by its time, and a name keeps its small letter."""
    alert = {
        "severity": "warning", "name": "copy_failed", "subject": "near", "text": "",
        "what": "heroctl-shop-20261223T030002Z-g1-r9-0123456789ab-01234567.tar.gz did not get to "
        "near", "cause": "near: access denied", "advice": "mend it", "action": "",
        "commands": ["heroctl backup run"], "since": "2026-12-21T04:20:00Z",
        "acknowledged": {"by": "ana", "at": "2026-12-23T06:12:00Z"},
    }  # fmt: skip
    away = {**alert, "subject": "node-3", "what": "node-3 has not answered", "cause": ""}
    older = {key: alert[key] for key in ("severity", "name", "subject")}
    older |= {"text": "no backup", "action": "make one"}
    first, second, third = next_steps.build_alert_items({"alerts": [alert, away, older]}, NOW_MS)
    assert first.title == "The backup of today 03:00 did not get to near"
    assert first.text == "Access denied. Mend it."
    assert (first.since, first.acknowledgement) == (
        "Since 21 Dec 04:20.",
        "Acknowledged by ana since 06:12",
    )
    assert second.title == "node-3 has not answered"
    assert (third.title, third.text, third.commands) == ("No backup", "Make one.", ())


@pytest.mark.parametrize(
    ("told", "text", "commands"),
    [({}, "then reload it", ("systemctl reload heroctl-server",)),
     ({"has_unit": False}, "then restart the node", ())],
)  # fmt: skip
def test_only_a_node_of_systemd_is_reloaded_by_it(
    told: dict[str, bool], text: str, commands: tuple[str, ...]
) -> None:
    """Those of `heroctl dev` and of containers read a changed server.yaml when they start."""
    first = next_steps.build_setup_steps({**status(True, True, True), **told}, {"next_run": None})
    assert (text in first[2].text, first[2].commands) == (True, commands)
