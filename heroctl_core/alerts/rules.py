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

from ..base.formatting import quote_last_argument
from ..base.isolation import Isolation
from ..base.redaction import redact
from ..services.backup_records.collisions import ACCEPT_COMMAND, RESTORE_COMMAND
from ..values.alerts import Alert, AlertProblem, ProblemsBySubject, Severity, format_action
from . import backup_rules as backups
from . import job_rules as jobs
from . import node_rules as nodes
from . import task_rules as tasks
from .agent_warnings import find_agent_warnings
from .expiry_rules import find_expiries, list_certificates, list_tokens
from .facts import AlertFacts
from .limit_rules import find_nearly_reached_limits


@dataclass(frozen=True, slots=True)
class AlertRule:
    """An alert rule. `find` returns the problem of every subject for which the alert is active.

    In `commands`, `{}` is replaced by the subject. With `is_choice`, the operator runs only one.
    """

    name: str
    severity: Severity
    find: Callable[[AlertFacts], ProblemsBySubject]
    advice: str
    commands: tuple[str, ...] = ()
    is_local: bool = False
    is_choice: bool = False

    def build_alert(
        self,
        subject: str,
        problem: AlertProblem,
        *,
        has_unit: bool,
        is_from_arguments: bool = False,
    ) -> Alert:
        """Build this rule's alert for one subject."""
        commands = [
            _START_MANUALLY if template == _START_WITH_SYSTEMD and not has_unit else template
            for template in problem.commands or self.commands
            # Only its owner knows the command that starts a program.
            if not (template == _START_WITH_SYSTEMD and is_from_arguments)
        ]
        argument = quote_last_argument(problem.argument or subject)
        rendered = tuple(command.format(argument) for command in commands)
        return Alert(
            self.name,
            subject,
            self.severity,
            redact(problem.text),  # An old row may have the cause unredacted.
            format_action(problem.advice or self.advice, rendered, is_choice=self.is_choice),
            self.is_local or problem.is_local,
            redact(problem.cause),
            rendered,
            problem.since_ms,
        )


def evaluate_rules(facts: AlertFacts, previous: Collection[Alert] = ()) -> tuple[Alert, ...]:
    """Return all active alerts, in the order of RULES.

    A rule that fails is reported by `evaluation_failed`. It keeps its `previous` alerts, because
    nothing shows that they have ended.
    """
    isolation = Isolation()
    alerts = list[Alert]()
    for rule in RULES:
        previous_alerts = [alert for alert in previous if alert.name == rule.name]
        current_facts = replace(facts, failures={**facts.failures, **isolation.failures})
        alerts += isolation.run(
            f"rule {rule.name}", partial(_evaluate_rule, rule, current_facts), previous_alerts
        )
    return tuple(alerts)


def _evaluate_rule(rule: AlertRule, facts: AlertFacts) -> list[Alert]:
    problems = rule.find(facts).items()
    return [
        rule.build_alert(
            subject, problem, has_unit=facts.has_unit, is_from_arguments=facts.is_from_arguments
        )
        for subject, problem in problems
    ]


_CRITICAL = Severity.CRITICAL
_WARNING = Severity.WARNING
_START_WITH_SYSTEMD: Final = "systemctl start heroctl-server"
_START_MANUALLY: Final = "heroctl server --config FILE"
_EXTEND_TOKEN: Final = "heroctl acl token extend --expires 90d {}"  # noqa: S105 - a command
_DOCTOR: Final = "heroctl backup doctor"

# docs/reference/alerts-and-metrics.md has a row for each rule, and a test compares the two.
RULES: Final = (
    AlertRule(
        "changes_wrong",
        _CRITICAL,
        backups.check_collision,
        "backups have stopped; stop any clone, then either restore the stored writes or give "
        "them up",
        (RESTORE_COMMAND, ACCEPT_COMMAND),
        is_choice=True,
    ),
    AlertRule(
        "backup_overdue",
        _CRITICAL,
        backups.check_backup_overdue,
        "find and fix the cause, then run a backup",
        (_DOCTOR, "heroctl backup run"),
    ),
    AlertRule(
        "backup_blocked",
        _CRITICAL,
        backups.check_backup_blocked,
        "start the other nodes; if most of their disks are lost, confirm the generation yourself",
        (_START_WITH_SYSTEMD, "heroctl cluster resume --others-destroyed"),
        is_choice=True,
    ),
    AlertRule(
        "recovery_blocked",
        _CRITICAL,
        backups.check_recovery_blocked,
        "remove the obstacle that the node's status names",
        is_local=True,
    ),
    AlertRule(
        "backup_failed",
        _WARNING,
        backups.check_backup_failed,
        "fix the reported error, then run a backup",
        ("heroctl backup run",),
    ),
    AlertRule(
        "secret_closed",
        _WARNING,
        backups.check_undecryptable_secrets,
        "once a snapshot of the intact versions is saved, recreate the secret from it; the alert "
        "ends with the next backup",
        (
            "heroctl snapshot save FILE",
            "heroctl secret delete NAME",
            "heroctl snapshot restore-object FILE secret/NAME",
        ),
    ),
    AlertRule(
        "copy_failed",
        _WARNING,
        backups.find_failed_copies,
        "fix the destination's error; the upload is retried automatically or with the next backup",
        (_DOCTOR, "heroctl backup run"),
    ),
    AlertRule(
        "changes_late",
        _WARNING,
        backups.find_lagging_destinations,
        "find out why uploads to the destination fail",
        (_DOCTOR,),
    ),
    AlertRule(
        "backup_damaged",
        _CRITICAL,
        backups.find_damaged_backups,
        "take a new snapshot, then find out what else is damaged, and why",
        ("heroctl backup run", "heroctl backup verify --dest {}"),
    ),
    AlertRule(
        "revisions_lost",
        _WARNING,
        backups.find_lost_revisions,
        "later revisions are safe; find out what damaged the destination, then acknowledge the "
        "alert, which ends when the range leaves the recovery window",
        ("heroctl alert acknowledge revisions_lost {}",),
    ),
    AlertRule(
        "timeline_conflict",
        _CRITICAL,
        backups.check_timeline_conflict,
        "stop the other cluster that writes to the destination; then, if this one is the real "
        "one, export the other timeline before you give it up",
        ("heroctl snapshot export FILE --latest --timeline ID", ACCEPT_COMMAND),
    ),
    AlertRule(
        "restore_missed_writes",
        _CRITICAL,
        backups.check_missed_writes,
        "either return to the state with these writes, or give them up after copying what you need "
        "with restore-object",
        ("heroctl snapshot restore --online --before {}", ACCEPT_COMMAND),
        is_choice=True,
    ),
    AlertRule(
        "copy_missing",
        _WARNING,
        backups.find_missing_copies,
        "find out what deleted the snapshots; then either put them back and run a backup, wait "
        "until they expire or remove each one's record",
        (
            "heroctl backup run",
            "heroctl alert acknowledge copy_missing {}",
            "heroctl snapshot delete NAME --dest {}",
        ),
        is_choice=True,
    ),
    AlertRule(
        "retention_blocked",
        _WARNING,
        backups.find_blocked_retention,
        "no data is lost, but the destination will fill up; fix the cause, then review what "
        "retention would delete",
        ("heroctl snapshot prune",),
    ),
    AlertRule(
        "backup_record_unreadable",
        _WARNING,
        backups.find_unreadable_records,
        "a newer release may have written it; upgrade this node",
        is_local=True,
    ),
    AlertRule(
        "key_missing",
        _CRITICAL,
        backups.check_key_missing,
        "generate one key, set backup.encryption_key_file to it on every node, and restart them",
        ("heroctl key generate FILE",),
    ),
    AlertRule(
        "key_outdated",
        _CRITICAL,
        backups.check_key_outdated,
        "install the newest recovery kit on that node",
        ("heroctl key install KIT",),
        is_local=True,
    ),
    AlertRule(
        "key_not_copied",
        _WARNING,
        backups.check_key_not_copied,
        "store a copy of the key outside the cluster, then confirm that copy",
        ("heroctl key confirm KIT",),
    ),
    AlertRule(
        "backup_moved",
        _WARNING,
        backups.check_backup_moved,
        "write a new recovery kit on a node, replace the one in your vault, and confirm it",
        ("heroctl key kit FILE", "heroctl key confirm FILE"),
    ),
    AlertRule(
        "restore_test_overdue",
        _CRITICAL,
        backups.check_restore_test_overdue,
        "run a restore test now",
        ("heroctl backup test --run",),
    ),
    AlertRule(
        "restore_test_failed",
        _CRITICAL,
        backups.check_restore_test_failed,
        "keep the older backups until a new one has passed a restore test",
        ("heroctl backup run", "heroctl backup test --run"),
    ),
    AlertRule(
        "task_failed",
        _WARNING,
        tasks.find_failed_tasks,
        "check the task's history, then run it again, or delete it if it is no longer needed",
        ("heroctl task history {}", "heroctl task run {}"),
    ),
    AlertRule(
        "task_overdue",
        _WARNING,
        tasks.find_overdue_tasks,
        "check the task's history to see what it is waiting for",
        ("heroctl task history {}",),
    ),
    AlertRule(
        "task_without_process",
        _WARNING,
        tasks.find_unheld_tasks,
        "start a process that runs the task, or delete the task if it is no longer needed",
        ("heroctl task delete {}",),
    ),
    AlertRule(
        "task_unreadable",
        _WARNING,
        tasks.find_unreadable_tasks,
        "upgrade tzdata or HeroCtl on this node and restart it, change the schedule, or delete it",
        ("heroctl task delete {}",),
        is_local=True,
    ),
    AlertRule(
        "job_replicas_missing",
        _WARNING,
        jobs.find_missing_replicas,
        "check the job's status to see what it is waiting for",
        ("heroctl job status {}",),
    ),
    AlertRule(
        "job_rollout_failed",
        _WARNING,
        jobs.find_failed_rollouts,
        "fix the cause and put the job again, or return to its previous spec",
        ("heroctl job status {}", "heroctl job revert {}"),
    ),
    AlertRule(
        "agent_warning",
        _WARNING,
        find_agent_warnings,
        "correct the problem on that machine; the agent's log may say more",
    ),
    AlertRule(
        "job_crash_loop",
        _WARNING,
        jobs.find_crash_loops,
        "read the job's output to see why it ends",
        ("heroctl job logs {}",),
    ),
    AlertRule(
        "job_stalled",
        _WARNING,
        jobs.find_stalled_jobs,
        "the job's status says what it is waiting for, and which command ends the wait",
        ("heroctl job status {}",),
    ),
    AlertRule(
        "job_held",
        _WARNING,
        jobs.check_held_jobs,
        "release the jobs that run as they are stored; the command lists the others",
        ("heroctl job resume --all",),
    ),
    AlertRule(
        "read_only",
        _CRITICAL,
        nodes.check_read_only,
        "start the missing nodes on their machines (docs/how-to/runbooks.md covers lost ones)",
        (_START_WITH_SYSTEMD,),
        is_local=True,
    ),
    AlertRule(
        "member_missing",
        _WARNING,
        nodes.find_unresponsive_members,
        "start the node; if its machine is permanently lost, remove the node and add a new one",
        (_START_WITH_SYSTEMD, "heroctl cluster remove {}"),
        is_choice=True,
    ),
    AlertRule(
        "member_joined",
        _WARNING,
        nodes.find_new_members,
        "no action is needed if you added it, and this ends after an hour; otherwise the cluster "
        "key has leaked, so remove the member and change the key",
        ("heroctl cluster remove {}", "heroctl key change KIT"),
    ),
    AlertRule(
        "clock_wrong",
        _WARNING,
        nodes.find_wrong_clocks,
        "correct the clock on that machine",
        ("timedatectl set-ntp true",),
    ),
    AlertRule(
        "time_ahead",
        _WARNING,
        nodes.check_state_time_ahead,
        "correct the clocks if they are behind; otherwise "
        "reset the state's time as described in docs/how-to/runbooks.md, A clock was wrong",
    ),
    AlertRule(
        "time_behind",
        _WARNING,
        nodes.check_state_time_behind,
        "check that the clocks are right, then move the state's time forward",
        ("heroctl cluster sync-time",),
    ),
    AlertRule(
        "state_differs",
        _CRITICAL,
        nodes.check_state_divergence,
        "save a snapshot of each node first, then restart the nodes one at a time",
        ("heroctl snapshot save FILE",),
    ),
    AlertRule(
        "contested",
        _CRITICAL,
        nodes.check_split_brain,
        "decide which generation should continue; the node's CONTESTED warning has the commands",
        ("heroctl status",),
        is_local=True,
    ),
    AlertRule(
        "certificate_expires",
        _WARNING,
        partial(find_expiries, list_certificates, is_past=False),
        "issue and install a new certificate",
        is_local=True,
    ),
    AlertRule(
        "certificate_expired",
        _CRITICAL,
        partial(find_expiries, list_certificates, is_past=True),
        "issue and install a new certificate immediately",
        is_local=True,
    ),
    AlertRule(
        "token_expires",
        _WARNING,
        partial(find_expiries, list_tokens, is_past=False),
        "either extend it, or acknowledge the alert to let it lapse without further notice",
        (_EXTEND_TOKEN, "heroctl alert acknowledge token_expires {}"),
        is_choice=True,
    ),
    AlertRule(
        "token_expired",
        _WARNING,
        partial(find_expiries, list_tokens, is_past=True),
        "either extend it, which makes its secret work again, or delete it",
        (_EXTEND_TOKEN, "heroctl acl token delete --yes {}"),
        is_choice=True,
    ),
    AlertRule(
        "limit_nearly_reached",
        _WARNING,
        find_nearly_reached_limits,
        "find and remove what is no longer needed",
        is_choice=True,
    ),
    AlertRule(
        "disk_nearly_full",
        _WARNING,
        nodes.check_disk_space,
        "free up disk space, because a node with a full disk cannot accept writes",
        is_local=True,
    ),
    AlertRule(
        "disk_slow",
        _WARNING,
        nodes.find_slow_disks,
        "check that disk and what else uses it; if it cannot be faster, set "
        "raft.election_timeout_ms on every node to twenty times the sync time, and lock TTLs to "
        "15 election timeouts",
    ),
    AlertRule(
        "link_slow",
        _WARNING,
        nodes.find_slow_links,
        "check the network; for a distant site, set raft.election_timeout_ms on every node to ten "
        "times the round-trip time, and lock TTLs to 15 election timeouts",
        is_local=True,
    ),
    AlertRule(
        "node_overloaded",
        _WARNING,
        nodes.check_overload,
        "find the routes in the metric heroctl_api_refused_total; use caches instead of lists, "
        "or spread the clients over all nodes",
        is_local=True,
    ),
    AlertRule(
        "channel_failing",
        _WARNING,
        nodes.find_failing_channels,
        "fix the channel, then test it",
        ("heroctl alert test",),
        is_local=True,
    ),
    # This rule must be the last, because it reports the failures of the others.
    AlertRule(
        "evaluation_failed",
        _WARNING,
        nodes.find_evaluation_failures,
        "fix the cause; until then the alerts that depend on this part are out of date",
        is_local=True,
    ),
)
