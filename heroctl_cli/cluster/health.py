"""Decide a cluster's health from one node's status. This module is pure.

`status`, `backup status` and the console only render the result. It depends on nothing but
/v1/status, which every token may read and every page of the console has.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import TYPE_CHECKING, Final

from heroctl_core.base import recorded_phrases
from heroctl_core.base.deferred import dataclass
from heroctl_core.base.formatting import format_count
from heroctl_core.responses.cluster import CONFLICT_ALERTS

from . import conditions
from .conditions import Advice, Condition, Severity
from .joining import is_waiting_to_join
from .problems import list_problems
from .voters import Voters, list_voters

if TYPE_CHECKING:
    from heroctl_core.responses.backups import RecoveryPointJson
    from heroctl_core.responses.cluster import ActiveAlertJson, StatusJson

_UNKNOWN: Final = "unknown"


@dataclass(frozen=True, slots=True)
class Health:
    """Everything that a command or a page may say about the cluster's health.

    Attributes:
        condition: The most serious condition that applies.
        severity: That of the condition, or "bad" during a critical alert.
        advice: The next step, if there is one.
        alerts: The alerts to show, critical ones first.
        warnings: The warnings to show.
        open_steps: The unfinished setup steps that protect the data.
        recovery_point: What a site loss would cost, or None if that is not known.
        recovery_text: The recovery point in words, or what is known instead.
        voters: The voters, as this node sees them.
        accepts_writes: Whether this node accepts writes.
        no_quorum_since: Since when this node has had no quorum, or None if it has one.
    """

    condition: Condition
    severity: Severity
    advice: Advice | None
    alerts: tuple[ActiveAlertJson, ...]
    warnings: tuple[str, ...]
    open_steps: tuple[Condition, ...]
    recovery_point: RecoveryPointJson | None
    recovery_text: str
    voters: Voters
    accepts_writes: bool
    no_quorum_since: str | None

    @property
    def headline(self) -> str:
        """The condition and the number of problems, such as "accepting writes, with 1 alert"."""
        counts = {"alert": len(self.alerts), "warning": len(self.warnings)}
        problems = " and ".join(format_count(n, noun) for noun, n in counts.items() if n)
        if not problems and self.condition in self.open_steps:
            problems = "setup steps left"
        return f"{self.condition.words}, with {problems}" if problems else self.condition.words

    def format_next_step(self, printed: Iterable[str]) -> list[str]:
        """Return the line that a command prints for the advice, unless `printed` has it."""
        if self.advice is None or self.advice.is_stated_in(printed):
            return []
        return [f"next: {self.advice.line}"]


def assess_health(status: StatusJson) -> Health:
    """Return the health of the cluster, as far as the node that sent `status` knows it."""
    voters = list_voters(status)
    outage = _find_outage(status, voters)
    alerts, warnings = list_problems(status, is_majority_missing=outage is conditions.NO_MAJORITY)
    is_critical = any(alert["severity"] == "critical" for alert in alerts)
    point, recovery_text = _find_recovery_point(status, alerts)
    steps = _list_open_steps(status, alerts)
    condition = (
        outage
        or _find_restore_hold(status)
        or (conditions.NOT_SAFE if is_critical else _find_failure(status, point, steps))
        or next(iter(steps), None)
        or _judge_working_cluster(status, point, has_problems=bool(alerts or warnings))
    )
    return Health(
        condition=condition,
        severity="bad" if is_critical else condition.severity,
        advice=_choose_advice(condition, status, alerts),
        alerts=alerts,
        warnings=warnings,
        open_steps=steps,
        recovery_point=point,
        recovery_text=recovery_text,
        voters=voters,
        accepts_writes=outage is None,
        no_quorum_since=None if status["has_quorum"] else status["mode_since"],
    )


def _find_outage(status: StatusJson, voters: Voters) -> Condition | None:
    """Return why the node accepts no writes, or None if it does."""
    if is_waiting_to_join(status):
        return conditions.NOT_A_MEMBER
    if status["fencing"] == "contested":
        return conditions.CONTESTED
    if status["fencing"] == "suspended":
        return conditions.SUSPENDED
    if status["mode"] == "STARTING":
        return conditions.STARTING
    if status["has_quorum"]:
        return None if status["is_ready"] else conditions.NOT_READY
    # Only a missing majority justifies a forced bootstrap, which would harm any other node.
    if voters.missing and voters.spare < 0 and status["role"] != "stopped":
        return conditions.NO_MAJORITY
    return conditions.NO_LEADER


def _find_restore_hold(status: StatusJson) -> Condition | None:
    if status["is_rehearsal"]:
        return conditions.REHEARSAL
    if status["is_paused"]:
        return conditions.PAUSED
    return conditions.UNCONFIRMED if status["fencing"] == "unconfirmed" else None


def _find_failure(
    status: StatusJson, point: RecoveryPointJson | None, steps: Sequence[Condition]
) -> Condition | None:
    """Return a failure that needs no alert to be seen, because an alert waits up to an hour."""
    if point is None:
        if _is_unreadable(status):
            return conditions.UNREADABLE_BACKUPS
    else:
        is_new = conditions.BACKUPS_OFF in steps or conditions.UNTESTED in steps
        if point["lowered"] or (point["seconds"] is None and not is_new):
            return conditions.NOT_SAFE
    return conditions.DEGRADED if status["mode"] == "DEGRADED" else None


def _judge_working_cluster(
    status: StatusJson, point: RecoveryPointJson | None, *, has_problems: bool
) -> Condition:
    if point is None or "restore_tested_at" not in status:
        return conditions.BACKUPS_UNKNOWN
    return conditions.HAS_PROBLEMS if has_problems else conditions.HEALTHY


def _list_open_steps(
    status: StatusJson, alerts: Sequence[ActiveAlertJson]
) -> tuple[Condition, ...]:
    """Return the unfinished steps without which a site loss may lose everything.

    More nodes, an offsite destination and an alert channel are not among them, because a cluster
    may do without these on purpose.
    """
    is_open = {
        conditions.BACKUPS_OFF: recorded_phrases.BACKUPS_OFF in _get_reported_text(status),
        conditions.KEY_NOT_COPIED: any(alert["name"] == "key_not_copied" for alert in alerts),
        conditions.UNTESTED: status.get("restore_tested_at", _UNKNOWN) is None,
    }
    return tuple(step for step in is_open if is_open[step])


def _choose_advice(
    condition: Condition, status: StatusJson, alerts: Sequence[ActiveAlertJson]
) -> Advice | None:
    """Return the advice of the alert behind the condition, which knows more, or else its own."""
    for alert in alerts:
        is_cause = condition is conditions.NOT_SAFE and alert["severity"] == "critical"
        if is_cause or alert["name"] == condition.alert:
            return Advice(alert["advice"], tuple(alert["commands"]), alert["action"])
    if condition in (conditions.NO_MAJORITY, conditions.DEGRADED):
        return conditions.START_NODES[status["has_unit"]]
    return condition.advice


def _find_recovery_point(
    status: StatusJson, alerts: Sequence[ActiveAlertJson]
) -> tuple[RecoveryPointJson | None, str]:
    """Return the recovery point if it is known, and the words for it in either case."""
    for alert in alerts:
        if alert["name"] in CONFLICT_ALERTS:
            return None, f"{_UNKNOWN} until the alert {alert['name']} is resolved"
    point = status.get("recovery_point")
    lag = status["exposure"]
    # Without a leader the lag stands still, although other nodes may be accepting writes.
    if lag and (point is None or status["leader"] is None):
        return None, lag["text"]
    if point is None:
        return None, _UNKNOWN
    is_known = point["text"] != recorded_phrases.UNREADABLE_RECOVERY_POINT
    return (point if is_known else None), point["text"]


def _is_unreadable(status: StatusJson) -> bool:
    texts = [_get_reported_text(status), *status["warnings"]]
    return any(recorded_phrases.UNREADABLE_BACKUPS in text for text in texts)


def _get_reported_text(status: StatusJson) -> str:
    point = status.get("recovery_point")
    return point["text"] if point else ""
