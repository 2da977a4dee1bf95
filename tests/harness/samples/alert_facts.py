"""The facts of a healthy node, which the tests of alert rules vary."""

from __future__ import annotations

from heroctl_core.alerts.facts import AlertFacts
from heroctl_core.alerts.rules import evaluate_rules
from heroctl_core.base.clock import DAY_MS
from heroctl_core.services.coordination.tasks import Task
from heroctl_core.values.tasks import TaskRun, TaskRunState

NOW_MS = 1_790_000_000_000
LONG_AGO_MS = NOW_MS - 400 * DAY_MS
CALM = AlertFacts(now_ms=NOW_MS, since_ms=LONG_AGO_MS, node="n1", disk=(50 * 10**9, 100 * 10**9))


def list_problems(facts: AlertFacts) -> set[tuple[str, str]]:
    return {alert.key for alert in evaluate_rules(facts)}


def make_task(*states: TaskRunState, late_ms: int = -1, paused_by: str | None = None) -> Task:
    """Return a task with these runs, newest first, that has been due for `late_ms`."""
    runs = tuple(TaskRun(NOW_MS - n, 0, 0, state, error="?") for n, state in enumerate(states, 1))
    return Task("mails", "* * * * *", "UTC", NOW_MS - late_ms, None, paused_by, 0, runs, 1, 1, 1)
