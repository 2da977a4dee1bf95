"""The pure functions that build the overview's facts, charts and next steps."""

from __future__ import annotations

from datetime import UTC, datetime
from typing import Any

import pytest

from heroctl_cli.cluster.health import assess_health
from heroctl_cli.console import charts, copies, facts, next_steps, recovery, setup_steps
from tests.harness.samples import cluster_status

NOW = datetime(2026, 12, 23, 7, 12, tzinfo=UTC)
NOW_MS = int(NOW.timestamp() * 1000)
PLACES = {"near": {"offsite": False}, "far": {"offsite": True}}


def make_status(*connected: bool, has_quorum: bool = True) -> dict[str, Any]:
    """Return the status of a cluster with these voters and one disconnected learner."""
    status: dict[str, Any] = cluster_status.make_status(*connected, has_quorum=has_quorum)
    status["members"].append({**cluster_status.make_member("l", False), "voter": False})
    return status


HEALTHY = assess_health(make_status(True))


@pytest.mark.parametrize(
    ("status", "value", "note", "tone"),
    [
        (
            make_status(True, True, True),
            "3 of 3 online",
            "One can fail without stopping writes.",
            "ok",
        ),
        (make_status(*[True] * 5), "5 of 5 online", "Two can fail without stopping writes.", "ok"),
        (make_status(True, True), "2 of 2 online", "If one fails, writes stop.", "ok"),
        (
            make_status(True, True, False),
            *("2 of 3 online", "Writes continue. They stop if one more node fails.", "warn"),
        ),
        (
            make_status(*[True] * 4, False),
            *("4 of 5 online", "Writes continue. One more can fail.", "warn"),
        ),
        (
            make_status(True, False, False, has_quorum=False),
            *("1 of 3 online", "This node accepts no writes.", "bad"),
        ),
    ],
)
def test_node_summary_states_how_many_nodes_may_fail(
    status: Any, value: str, note: str, tone: str
) -> None:
    fact = facts.summarize_nodes(assess_health(status))
    assert (fact.value, fact.note, fact.tone) == (value, note, tone)


def make_snapshot(created_at: str = "2026-12-23T03:00:02Z", **states: str) -> dict[str, Any]:
    """Return a snapshot with a copy on node-1 and the given copies elsewhere."""
    held = {"local@node-1": "ok", **states}
    return {
        "name": created_at,
        "created_at": created_at,
        "size_bytes": 1,
        "copies": held,
        "unread": [],
    }


@pytest.mark.parametrize(
    ("states", "lacks", "value", "note"),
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
def test_copy_summary_shows_where_the_newest_backup_is(
    states: dict[str, str], lacks: list[str], value: str, note: str
) -> None:
    data = {"snapshots": [make_snapshot(**states)], "lacks": lacks, "destinations": PLACES}
    fact = facts.summarize_copies(HEALTHY, data)
    assert (fact.value, fact.note) == (value, note)
    assert fact.tone == {"3-2-1 rule met": "ok", "1 of 3": "bad", "2 of 3": "warn"}[value]
    node, near, far = fact.copies
    assert [item.is_missing for item in fact.copies] == [
        False,
        *(s != "ok" for s in states.values()),
    ]
    assert (
        node.is_node
        and far.is_first_offsite
        and not near.is_first_offsite
        and far.x - near.x > near.x - node.x
    )


def test_pending_copies_are_only_a_warning() -> None:
    """Every backup is in this state for a few seconds."""
    newest = make_snapshot(near="pending", far="pending")
    data = {"snapshots": [newest], "lacks": ["1 of 3 copies"], "destinations": PLACES}
    assert facts.summarize_copies(HEALTHY, data).tone == "warn"


@pytest.mark.parametrize(
    ("state", "label", "tone"),
    [
        ("ok", "ok", "ok"),
        ("pending", "uploading", "warn"),
        ("missing", "missing", "warn"),
        ("stale", "stale", "warn"),
        ("unverified", "not verified", "none"),
        ("failed", "failed", "bad"),
    ],
)
def test_each_copy_state_has_a_label_and_tone(state: str, label: str, tone: str) -> None:
    data = {"snapshots": [make_snapshot(near=state)], "destinations": {"near": {"offsite": False}}}
    [row] = copies.build_backup_table(data, 1, 4).rows
    assert (row.copies[1].label, row.copies[1].tone) == (label, tone)
    data["snapshots"][0]["unread"] = ["near"]
    assert copies.build_backup_table(data, 1, 4).rows[0].copies[1].label == "ok, not read back"


def test_recovery_chart_shows_the_last_restore_test_per_month() -> None:
    """A failed test is marked and interrupts the line."""
    tests = [
        {"started_at": f"{day}T04:00:00Z", "verdict": verdict, "recovery_s": duration_s}
        for day, verdict, duration_s in (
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


def test_line_chart_covers_seven_days_and_rates_are_not_negative() -> None:
    """A restore can move a counter backward."""
    hour = 3_600_000
    values = {NOW_MS - ago * hour: float(value) for ago, value in ((200, 9), (84, 0), (0, 600))}
    chart = charts.build_line_chart("Writes", values, NOW_MS, charts.format_count, top=600.0)
    assert chart is not None
    assert (chart.value, chart.secondary_label, chart.points) == (
        "600",
        "max 600",
        "350,48.0 700,0.0",
    )
    assert charts.build_line_chart("Writes", {NOW_MS: 1.0}, NOW_MS, charts.format_count) is None
    rising = {0: 0.0, 60_000: 6.0, 120_000: 2.0}
    assert charts.compute_rates_per_minute(rising) == {60_000: 6.0, 120_000: 0.0}


def test_alert_is_formatted_as_sentences() -> None:
    """Times are humanized, a backup is named by its time, and node names are not capitalized."""
    alert = {
        "severity": "warning", "name": "copy_failed", "subject": "near", "text": "",
        "what": "heroctl-shop-20261223T030002Z-g1-r9-0123456789ab-01234567.tar.gz did not get to "
        "near", "cause": "near: access denied", "advice": "mend it", "action": "",
        "commands": ["heroctl backup run"], "since": "2026-12-21T04:20:00Z",
        "acknowledged": {"by": "ana", "at": "2026-12-23T06:12:00Z"},
    }  # fmt: skip
    away = {**alert, "subject": "node-3", "what": "node-3 has not answered", "cause": ""}
    first, second = next_steps.build_alert_items([alert, away], NOW_MS)
    assert first.title == "The backup of today 03:00 did not get to near"
    assert first.text == "Access denied. Mend it."
    assert (first.since, first.acknowledgement) == (
        "Since 21 Dec 04:20.",
        "Acknowledged by ana since 06:12",
    )
    assert second.title == "node-3 has not answered"


@pytest.mark.parametrize(
    ("overrides", "text", "commands"),
    [({}, "then reload it", ("systemctl reload heroctl-server",)),
     ({"has_unit": False}, "then restart the node", ()),
     ({"is_config_shared": True}, "then share that file", ("heroctl config share FILE",))],
)  # fmt: skip
def test_reload_command_is_offered_only_under_systemd(
    overrides: dict[str, bool], text: str, commands: tuple[str, ...]
) -> None:
    """Nodes in `heroctl dev` and in containers must restart to read a changed server.yaml."""
    status: Any = {**make_status(True, True, True), "restore_tested_at": None, **overrides}
    step = setup_steps.build_setup_steps(
        status, assess_health(status), cluster_status.make_backup_status()
    )[2]
    assert (text in step.text, step.commands[-1:]) == (True, commands)


def test_setup_steps_neither_tick_an_offline_node_nor_repeat_the_command_of_an_alert() -> None:
    status: Any = make_status(True, True, False)
    status["alerts"] = [cluster_status.make_alert("key_not_copied")]
    nodes, key, *_ = setup_steps.build_setup_steps(
        status, assess_health(status), cluster_status.make_backup_status()
    )
    assert (nodes.title, nodes.is_done) == ("Bring n3 back", False)
    assert (key.is_required, key.is_done, key.commands) == (True, False, ())
