"""Decide which alerts an actor may read in full, and redact the others."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from ..services.access_control.authorization import Actor
from ..values.alerts import Alert

# These alerts reveal only what the member list and the node's mode show to every token.
_PUBLIC: Final = frozenset(
    {"read_only", "member_missing", "clock_wrong", "time_ahead", "time_behind", "contested"}
)
# The resource that an alert is about, by the first word of its name. The subject is a job, a task,
# a token or a destination. Every other alert needs permission on `operator`, so it is private.
_RESOURCES: Final = {
    "job": "job",
    "task": "task",
    **dict.fromkeys(("backup", "changes", "copy", "key", "restore", "retention"), "backup"),
    "secret": "secret",
    "token": "acl",
}


def redact_alert(alert: Alert, actor: Actor) -> Alert:
    """Return the alert, or only its name, severity and start if `actor` may not read it."""
    if alert.name in _PUBLIC:
        return alert
    resource = _RESOURCES.get(alert.name.partition("_")[0], "operator")
    if resource == "operator":
        is_readable = actor.may("read", "operator", "alerts")
        # This alert quotes the status of a machine.
        if alert.name == "agent_warning" and actor._is_read_denied("node", alert.subject):
            resource = "node"
            is_readable = False
    elif alert.subject:
        is_readable = actor.may_see(resource, alert.subject)
    else:
        is_readable = actor.sees_all(resource)  # The text may name any of them.
    if is_readable:
        return alert
    text = f"the details are hidden: they need read permission on {resource}"
    action = "ask an operator, or use a token with that permission"
    return Alert(
        alert.name, "", alert.severity, text, action, alert.is_local, since_ms=alert.since_ms
    )


def visible_alerts(alerts: Iterable[Alert], actor: Actor) -> list[Alert]:
    """Return the alerts as `actor` may see them. Hidden alerts of one rule are merged into one.

    Hidden alerts are not dropped, because the cluster would then look healthy.
    """
    by_key: dict[tuple[str, str], Alert] = {}
    for alert in alerts:
        visible = redact_alert(alert, actor)
        by_key.setdefault(visible.key, visible)
    return list(by_key.values())
