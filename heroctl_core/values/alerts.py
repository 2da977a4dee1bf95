"""Value types for alerts and for the problems that alert rules find."""

from __future__ import annotations

from collections.abc import Mapping
from enum import StrEnum
from typing import Final

from ..base.deferred import dataclass
from ..base.recorded_phrases import ALERT_SEPARATOR

_COMMAND_SEPARATOR: Final = "; "
_ALTERNATIVE_SEPARATOR: Final = "; or: "  # If the line is pasted, only the first command runs.


class Severity(StrEnum):
    """The urgency of an alert.

    Attributes:
        CRITICAL: Data or the cluster may be lost before anyone notices without the alert.
        WARNING: Something needs attention, but is less urgent.
    """

    CRITICAL = "critical"
    WARNING = "warning"


@dataclass(frozen=True, slots=True)
class Acknowledgement:
    """The record that an operator has acknowledged an alert.

    Attributes:
        alert: The name of the alert.
        subject: What the alert is about.
        by: The actor who acknowledged it.
        at_ms: The time of the acknowledgement in Unix milliseconds.
        node: The only node that can observe the alert, or "" if every node can.
        is_over: Whether the alert has been resolved. The record is kept afterwards.
    """

    alert: str
    subject: str
    by: str
    at_ms: int
    node: str = ""
    is_over: bool = False


@dataclass(frozen=True, slots=True)
class Alert:
    """An active alert, identified by its `name` and `subject`.

    Attributes:
        name: The name of the rule, such as "backup_overdue".
        subject: The affected node, destination, task or file, or "" for the whole cluster.
        severity: The urgency of the alert.
        text: The problem, followed by its cause.
        action: Advice for the operator, followed by the commands to run.
        is_local: Whether only this node can detect the problem.
        cause: The cause with which `text` ends, or "" if it is unknown.
        commands: The commands with which `action` ends.
        since_ms: When the problem started, or None if this node does not know yet.
        acknowledged: Who acknowledged the alert and when, or None.
    """

    name: str
    subject: str
    severity: Severity
    text: str
    action: str
    is_local: bool = False
    cause: str = ""
    commands: tuple[str, ...] = ()
    since_ms: int | None = None
    acknowledged: Acknowledgement | None = None

    @property
    def key(self) -> tuple[str, str]:
        """The name and subject, which identify the alert for as long as it is active."""
        return self.name, self.subject

    @property
    def what(self) -> str:
        """The description of the problem, without its cause."""
        return _strip_suffix(self.cause, self.text)

    @property
    def advice(self) -> str:
        """The advice for the operator, without the commands."""
        action = self.action.replace(_ALTERNATIVE_SEPARATOR, _COMMAND_SEPARATOR)
        return _strip_suffix(_COMMAND_SEPARATOR.join(self.commands), action)


def _strip_suffix(suffix: str, text: str) -> str:
    return text.removesuffix(suffix).removesuffix(ALERT_SEPARATOR) if suffix else text


@dataclass(frozen=True, slots=True)
class AlertProblem:
    """A problem that an alert rule found with one subject.

    `since_ms` is None if the start of the problem is known only from when it was first observed.
    `argument` completes the rule's commands in place of the subject. `advice` and `commands`
    replace those of the rule, if they are set. `is_local` marks a problem that only this node can
    detect, although the rule is not local.
    """

    what: str
    cause: str = ""
    since_ms: int | None = None
    argument: str = ""
    advice: str = ""
    commands: tuple[str, ...] = ()
    is_local: bool = False

    @property
    def text(self) -> str:
        """The description of the problem, followed by its cause."""
        return ALERT_SEPARATOR.join(filter(None, (self.what, self.cause)))


ProblemsBySubject = Mapping[str, AlertProblem]  # The keys are alert subjects.


def format_action(advice: str, commands: tuple[str, ...], *, is_choice: bool = False) -> str:
    """Join the advice and the commands into an alert's `action` text."""
    separator = _ALTERNATIVE_SEPARATOR if is_choice else _COMMAND_SEPARATOR
    return ALERT_SEPARATOR.join(filter(None, (advice, separator.join(commands))))
