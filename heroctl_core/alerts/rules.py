"""The table of alert rules, and their evaluation as a pure function of the facts.

Every node evaluates the rules, from replicated records where possible. An alert therefore fires
even if the node that should have made the backup is gone: too long without a success is an alert,
whatever the reason. Before the first success, the age counts from the start of the generation,
which is the same on every node.

Only the maximum ages of backups and restore tests are configurable. For other thresholds, use
/metrics with an external alerting system.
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
    """An alert rule. `find` returns the problem of every subject for which the alert is active.

    In `commands`, `{}` is replaced by the subject.
    """

    name: str
    severity: Severity
    find: Callable[[Facts], Found]
    advice: str
    commands: tuple[str, ...] = ()
    is_local: bool = False

    def alert(self, subject: str, problem: Fault, *, has_unit: bool) -> Alert:
        """Build this rule's alert for one subject."""
        commands = [
            _START_MANUALLY if template == _START_WITH_SYSTEMD and not has_unit else template
            for template in self.commands
        ]
        rendered = tuple(command.format(as_last_argument(subject)) for command in commands)
        return Alert(
            self.name,
            subject,
            self.severity,
            problem.text,
            action_of(self.advice, rendered),
            self.is_local,
            problem.cause,
            rendered,
            problem.since_ms,
        )


def holding(facts: Facts, previous: Collection[Alert] = ()) -> tuple[Alert, ...]:
    """Return all active alerts, in the order of RULES.

    A rule that fails is reported by `evaluation_failed`. It keeps its `previous` alerts, because
    nothing shows that they have ended.
    """
    isolation, alerts = Isolation(), list[Alert]()
    for rule in RULES:
        previous_alerts = [alert for alert in previous if alert.name == rule.name]
        current_facts = replace(facts, failures={**facts.failures, **isolation.failures})
        alerts += isolation.run(
            f"rule {rule.name}", partial(_evaluate_rule, rule, current_facts), previous_alerts
        )
    return tuple(alerts)


def _evaluate_rule(rule: Rule, facts: Facts) -> list[Alert]:
    problems = rule.find(facts).items()
    return [rule.alert(subject, problem, has_unit=facts.has_unit) for subject, problem in problems]


_CRITICAL, _WARNING = Severity.CRITICAL, Severity.WARNING
_START_WITH_SYSTEMD: Final = "systemctl start heroctl-server"
_START_MANUALLY: Final = "heroctl server --config FILE"
_DOCTOR: Final = "heroctl backup doctor"

# docs/monitoring.md has a row for each rule, and a test compares the two.
RULES: Final = (
    Rule(
        "backup_overdue",
        _CRITICAL,
        backups.backup_overdue,
        "find and fix the cause, then run a backup",
        (_DOCTOR, "heroctl backup run"),
    ),
    Rule(
        "backup_blocked",
        _CRITICAL,
        backups.backup_blocked,
        "start the other nodes; if most of their disks are lost, confirm the generation yourself",
        (_START_WITH_SYSTEMD, "heroctl cluster resume --others-destroyed"),
    ),
    Rule(
        "backup_failed",
        _WARNING,
        backups.backup_failed,
        "fix the reported error, then run a backup",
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
        "fix the destination's error; the upload is retried automatically or with the next backup",
        (_DOCTOR, "heroctl backup run"),
    ),
    Rule(
        "changes_late",
        _WARNING,
        backups.changes_late,
        "find out why uploads to the destination fail",
        (_DOCTOR,),
    ),
    Rule(
        "changes_wrong",
        _CRITICAL,
        backups.changes_wrong,
        "find what deletes the segments or runs a clone of this cluster; to keep this "
        "cluster's state",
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
        "find out what deleted the snapshots; if the disk was replaced, remove their records",
        ("heroctl snapshot delete NAME --dest {}",),
    ),
    Rule(
        "retention_blocked",
        _WARNING,
        backups.retention_blocked,
        "no data is lost, but the destination will fill up; find out what blocks retention",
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
        "generate a key and configure it in server.yaml on every node",
        ("heroctl key generate FILE",),
    ),
    Rule(
        "key_not_copied",
        _WARNING,
        backups.key_not_copied,
        "store a copy of the key outside the cluster, then confirm that copy",
        ("heroctl key confirm COPY",),
    ),
    Rule(
        "restore_test_overdue",
        _CRITICAL,
        backups.test_overdue,
        "run a restore test now",
        ("heroctl backup test --run",),
    ),
    Rule(
        "restore_test_failed",
        _CRITICAL,
        backups.test_failed,
        "keep the older backups until a new one has passed a restore test",
        ("heroctl backup run", "heroctl backup test --run"),
    ),
    Rule(
        "task_failed",
        _WARNING,
        tasks.failed,
        "check the task's history, then run it again",
        ("heroctl task history {}", "heroctl task run {}"),
    ),
    Rule(
        "task_overdue",
        _WARNING,
        tasks.overdue,
        "check the task's history to see what it is waiting for",
        ("heroctl task history {}",),
    ),
    Rule(
        "task_without_process",
        _WARNING,
        tasks.unheld,
        "start a process that runs the task, or delete the task if it is no longer needed",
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
        "start the missing nodes on their machines",
        (_START_WITH_SYSTEMD,),
        is_local=True,
    ),
    Rule(
        "member_missing",
        _WARNING,
        nodes.member_missing,
        "start the node; if its machine is permanently lost, remove the node and add a new one",
        (_START_WITH_SYSTEMD, "heroctl cluster remove {}"),
    ),
    Rule(
        "clock_wrong",
        _WARNING,
        nodes.clock_wrong,
        "correct the clock on that machine",
        ("timedatectl set-ntp true",),
    ),
    Rule(
        "time_ahead",
        _WARNING,
        nodes.time_ahead,
        "reset the state's time as described in docs/errors.md, A clock was wrong",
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
        "decide which generation should continue (see docs/generations.md)",
        ("heroctl cluster resume", "heroctl cluster yield"),
        is_local=True,
    ),
    Rule(
        "certificate_expires",
        _WARNING,
        nodes.certificate_expires,
        "issue and install a new certificate",
        ("heroctl tls issue --node NODE",),
        is_local=True,
    ),
    Rule(
        "certificate_expired",
        _CRITICAL,
        nodes.certificate_expired,
        "issue and install a new certificate immediately",
        ("heroctl tls issue --node NODE",),
        is_local=True,
    ),
    Rule(
        "disk_nearly_full",
        _WARNING,
        nodes.disk_nearly_full,
        "free up disk space, because a node with a full disk cannot accept writes",
        is_local=True,
    ),
    Rule(
        "channel_failing",
        _WARNING,
        nodes.channel_failing,
        "fix the channel in server.yaml, then test it",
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
