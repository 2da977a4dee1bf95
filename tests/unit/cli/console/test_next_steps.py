"""The grouping of similar alerts on the overview."""

from __future__ import annotations

from dataclasses import replace

from heroctl_cli.console.next_steps import AlertGroup, AlertItem, group_alerts

FAILED = [AlertItem("warn", "A task failed", "", (), "task_failed", name) for name in "abcdef"]


def test_two_alerts_and_those_of_another_rule_or_severity_stay_separate() -> None:
    alerts = [replace(FAILED[0], tone="bad"), *FAILED[1:3], replace(FAILED[3], name="task_overdue")]
    assert group_alerts(alerts) == tuple(map(AlertGroup, alerts))


def test_three_similar_alerts_form_a_group() -> None:
    (group,) = group_alerts(FAILED[:3])
    assert group.summary == "2 similar alerts: b, c"


def test_group_shows_an_alert_that_is_not_acknowledged() -> None:
    (group,) = group_alerts([replace(FAILED[0], acknowledgement="Acknowledged"), *FAILED[1:]])
    assert group.first == FAILED[1]
    assert group.summary == "5 similar alerts: c, d, e and 2 more (1 acknowledged)"
