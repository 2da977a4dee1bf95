"""Which alerts hold now: a table of rules over what a node knows. Pure.

Every node computes them, from replicated records where it can, so that they also hold when the node
that should have made the backup is gone: no success for too long is an alert, whatever the reason.

Before the first success the start of the generation counts, which is the same on every node. Two
ages are all that can be configured: whoever wants other thresholds has /metrics and an alerting
system.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from dataclasses import dataclass, replace
from functools import partial
from typing import Final

from ..base.formatting import as_last_argument
from ..base.isolation import Isolation
from . import backup_rules as backups
from . import node_rules as nodes
from . import task_rules as tasks
from .alert import Alert, Fault, Found, Severity, action_of
from .facts import Facts


@dataclass(frozen=True, slots=True)
class Rule:
    """One line of the table; `find` gives every subject for which the alert holds. In `commands`
    {} stands for the subject."""

    name: str
    severity: Severity
    find: Callable[[Facts], Found]
    advice: str
    commands: tuple[str, ...] = ()
    is_local: bool = False

    def alert(self, subject: str, fault: Fault, *, has_unit: bool) -> Alert:
        """The one about a subject."""
        commands = [_BY_HAND if each == _START and not has_unit else each for each in self.commands]
        typed = tuple(command.format(as_last_argument(subject)) for command in commands)
        return Alert(
            self.name,
            subject,
            self.severity,
            fault.text,
            action_of(self.advice, typed),
            self.is_local,
            fault.cause,
            typed,
            fault.since_ms,
        )


def holding(facts: Facts, previous: Collection[Alert] = ()) -> tuple[Alert, ...]:
    """Return all alerts that hold now, in the order of RULES.

    A rule that fails is reported by `evaluation_failed`. It keeps its `previous` alerts, because
    nothing shows that they have ended.
    """
    isolation, alerts = Isolation(), list[Alert]()
    for rule in RULES:
        kept = [alert for alert in previous if alert.name == rule.name]
        known = replace(facts, failures={**facts.failures, **isolation.failures})
        alerts += isolation.run(f"rule {rule.name}", partial(_evaluate, rule, known), kept)
    return tuple(alerts)


def _evaluate(rule: Rule, facts: Facts) -> list[Alert]:
    found = rule.find(facts).items()
    return [rule.alert(subject, fault, has_unit=facts.has_unit) for subject, fault in found]


_CRITICAL, _WARNING = Severity.CRITICAL, Severity.WARNING
_START: Final = "systemctl start heroctl-server"
_BY_HAND: Final = "heroctl server --config FILE"
_DOCTOR: Final = "heroctl backup doctor"

# docs/monitoring.md has a line for each; a test compares them.
RULES: Final = (
    Rule(
        "backup_overdue",
        _CRITICAL,
        backups.backup_overdue,
        "mend what keeps it, then make a backup",
        (_DOCTOR, "heroctl backup run"),
    ),
    Rule(
        "backup_blocked",
        _CRITICAL,
        backups.backup_blocked,
        "start the other nodes; if most of their disks are lost, confirm the generation yourself",
        (_START, "heroctl cluster resume --others-destroyed"),
    ),
    Rule(
        "backup_failed",
        _WARNING,
        backups.backup_failed,
        "mend what is named, then make one",
        (_DOCTOR, "heroctl backup run"),
    ),
    Rule(
        "secret_closed",
        _WARNING,
        backups.secret_closed,
        "delete the secret and put it again",
        ("heroctl secret delete NAME", "heroctl secret put -f FILE"),
    ),
    Rule(
        "copy_failed",
        _WARNING,
        backups.copy_failed,
        "mend what the destination says; the copy is tried again by itself, or with a new backup",
        (_DOCTOR, "heroctl backup run"),
    ),
    Rule(
        "changes_late",
        _WARNING,
        backups.changes_late,
        "find out what the destination refuses",
        (_DOCTOR,),
    ),
    Rule(
        "changes_wrong",
        _CRITICAL,
        backups.changes_wrong,
        "find out who deletes there, or runs a copy of this cluster; to keep the state of this one",
        ("heroctl backup run --accept-older",),
    ),
    Rule(
        "timeline_conflict",
        _CRITICAL,
        backups.timeline_conflict,
        "stop the other cluster that writes to the destination; then, if this one is the real one",
        ("heroctl backup run --accept-older",),
    ),
    Rule(
        "copy_missing",
        _WARNING,
        backups.copy_missing,
        "find out who deletes there; when its disk is new, forget what was there",
        ("heroctl snapshot delete NAME --dest {}",),
    ),
    Rule(
        "retention_blocked",
        _WARNING,
        backups.retention_blocked,
        "nothing is lost, but the place fills; find out what keeps them",
        (_DOCTOR,),
    ),
    Rule(
        "backup_record_unreadable",
        _WARNING,
        backups.find_unreadable_records,
        "a newer release may have written it; upgrade this node",
        is_local=True,
    ),
    Rule(
        "key_missing",
        _CRITICAL,
        backups.key_missing,
        "make one and name it in server.yaml on every node",
        ("heroctl key generate FILE",),
    ),
    Rule(
        "key_not_copied",
        _WARNING,
        backups.key_not_copied,
        "take a copy out of the cluster, then show it",
        ("heroctl key confirm COPY",),
    ),
    Rule(
        "restore_test_overdue",
        _CRITICAL,
        backups.test_overdue,
        "test one now",
        ("heroctl backup test --run",),
    ),
    Rule(
        "restore_test_failed",
        _CRITICAL,
        backups.test_failed,
        "delete no older backup until a new one has passed",
        ("heroctl backup run", "heroctl backup test --run"),
    ),
    Rule(
        "task_failed",
        _WARNING,
        tasks.failed,
        "see what happened, then do it again",
        ("heroctl task history {}", "heroctl task run {}"),
    ),
    Rule(
        "task_overdue",
        _WARNING,
        tasks.overdue,
        "see what it waits for",
        ("heroctl task history {}",),
    ),
    Rule(
        "task_without_process",
        _WARNING,
        tasks.unheld,
        "start a process that has it; when it is not wanted any more, delete it",
        ("heroctl task delete {}",),
    ),
    Rule(
        "task_unreadable",
        _WARNING,
        tasks.find_unreadable,
        "upgrade tzdata or HeroCtl on this node and restart it, change the schedule, or delete it",
        ("heroctl task delete {}",),
        is_local=True,
    ),
    Rule(
        "read_only",
        _CRITICAL,
        nodes.read_only,
        "bring the missing nodes back, each on its machine",
        (_START,),
        is_local=True,
    ),
    Rule(
        "member_missing",
        _WARNING,
        nodes.member_missing,
        "start it on its machine; if that is gone for good, remove it and let a new one join",
        (_START, "heroctl cluster remove {}"),
    ),
    Rule(
        "clock_wrong",
        _WARNING,
        nodes.clock_wrong,
        "set it on that machine",
        ("timedatectl set-ntp true",),
    ),
    Rule(
        "time_ahead", _WARNING, nodes.time_ahead, "bring it back: docs/errors.md, A clock was wrong"
    ),
    Rule(
        "time_behind",
        _WARNING,
        nodes.time_behind,
        "check that the clocks are right, then move the state's time forward",
        ("heroctl cluster sync-time",),
    ),
    Rule(
        "state_differs",
        _CRITICAL,
        nodes.state_differs,
        "save a snapshot of each node first",
        ("heroctl snapshot save FILE",),
    ),
    Rule(
        "contested",
        _CRITICAL,
        nodes.contested,
        "decide which of them goes on: docs/generations.md",
        ("heroctl cluster resume", "heroctl cluster yield"),
        is_local=True,
    ),
    Rule(
        "certificate_expires",
        _WARNING,
        nodes.certificate_expires,
        "make a new one and put it in place",
        ("heroctl tls issue --node NODE",),
        is_local=True,
    ),
    Rule(
        "certificate_expired",
        _CRITICAL,
        nodes.certificate_expired,
        "make a new one and put it in place, now",
        ("heroctl tls issue --node NODE",),
        is_local=True,
    ),
    Rule(
        "disk_nearly_full",
        _WARNING,
        nodes.disk_nearly_full,
        "make room: on a full disk the node takes no writes",
        is_local=True,
    ),
    Rule(
        "channel_failing",
        _WARNING,
        nodes.channel_failing,
        "mend it in server.yaml, then try it",
        ("heroctl alert test",),
        is_local=True,
    ),
    # This rule must be the last, because it reports the failures of the others.
    Rule(
        "evaluation_failed",
        _WARNING,
        nodes.find_evaluation_failures,
        "fix the cause; until then the alerts that depend on this part are out of date",
        is_local=True,
    ),
)
