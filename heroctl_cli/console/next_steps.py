"""The action items on the overview: active alerts, and setup steps for a new cluster."""

from __future__ import annotations

import re
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from heroctl_core.base.clock import rfc3339
from heroctl_core.released_messages import strip_location
from heroctl_core.responses.backups import BackupStatusJson
from heroctl_core.responses.cluster import ActiveAlertJson, StatusJson
from heroctl_core.toolkit.names import parse_archive_name

from . import facts
from .formatting import format_since_time, format_time, lowercase_first
from .health_summary import filter_alerts, list_voters, spell_out_number
from .page import Tone

_TIME: Final = re.compile(r"\b[0-9]{4}-[0-9]{2}-[0-9]{2}T[0-9:]{8}Z")
_ARCHIVE_NAME: Final = re.compile(r"\bheroctl-[\w.-]+\.tar\.gz")
_LEADING_NAME: Final = re.compile(r"[\w@.-]+: ")  # A leading name, as in "near: access denied".
_MIN_GROUP_SIZE: Final = 3
_NAMED_SUBJECTS: Final = 3


@dataclass(frozen=True, slots=True)
class AlertItem:
    """An alert as displayed, with its cause, suggested commands and acknowledgement.

    `name` and `subject` together identify the alert.
    """

    tone: Tone
    title: str
    text: str
    commands: tuple[str, ...]
    name: str
    subject: str
    since: str = ""
    acknowledgement: str = ""
    started_at: str = ""


@dataclass(frozen=True, slots=True)
class AlertGroup:
    """An alert that is shown in full, and the similar alerts that are collapsed below it."""

    first: AlertItem
    others: tuple[AlertItem, ...] = ()

    @property
    def summary(self) -> str:
        """The line that stands for the collapsed alerts."""
        subjects = ", ".join(alert.subject for alert in self.others[:_NAMED_SUBJECTS])
        text = f"{len(self.others)} similar alerts: {subjects}"
        if unnamed := self.others[_NAMED_SUBJECTS:]:
            text += f" and {len(unnamed)} more"
        acknowledged = sum(bool(alert.acknowledgement) for alert in self.others)
        return f"{text} ({acknowledged} acknowledged)" if acknowledged else text


@dataclass(frozen=True, slots=True)
class SetupStep:
    """A setup step for a new cluster. `blocks` are snippets of configuration."""

    title: str
    text: str
    blocks: tuple[str, ...] = ()
    commands: tuple[str, ...] = ()
    is_done: bool = False


def build_alert_items(status: StatusJson, now_ms: int) -> tuple[AlertItem, ...]:
    """Return the active alerts for display, critical ones first."""
    active = [*filter_alerts(status, "critical"), *filter_alerts(status, "warning")]
    return tuple(_build_alert_item(alert, now_ms) for alert in active)


def group_alerts(alerts: Sequence[AlertItem]) -> tuple[AlertGroup, ...]:
    """Group the alerts of the same rule and severity, if there are at least three."""
    by_rule: dict[tuple[str, Tone], list[AlertItem]] = {}
    for alert in alerts:
        by_rule.setdefault((alert.name, alert.tone), []).append(alert)
    groups: list[AlertGroup] = []
    for similar in by_rule.values():
        if len(similar) < _MIN_GROUP_SIZE:
            groups += map(AlertGroup, similar)
            continue
        # An acknowledged alert must not hide one that still needs attention.
        first, *others = sorted(similar, key=lambda alert: bool(alert.acknowledgement))
        groups.append(AlertGroup(first, tuple(others)))
    return tuple(groups)


def _build_alert_item(alert: ActiveAlertJson, now_ms: int) -> AlertItem:
    ack = alert.get("acknowledged")
    started_at = alert.get("since")
    subject = alert["subject"]
    cause = strip_location(subject, alert.get("cause", ""))
    parts = (cause, alert.get("advice", alert["action"]))
    return AlertItem(
        "bad" if alert["severity"] == "critical" else "warn",
        _format_alert_sentence(alert.get("what", alert["text"]), now_ms, subject).removesuffix("."),
        " ".join(_format_alert_sentence(part, now_ms) for part in parts if part),
        tuple(alert.get("commands", ())),
        alert["name"],
        subject,
        f"Since {format_since_time(started_at, now_ms)}." if started_at else "",
        f"Acknowledged by {ack['by']} since {format_since_time(ack['at'], now_ms)}" if ack else "",
        started_at or "",
    )


def _format_alert_sentence(text: str, now_ms: int, name: str = "") -> str:
    """Format alert text as a sentence, with readable times and backups named by their time.

    The first letter is capitalized unless the text starts with a name.
    """
    sentence = _ARCHIVE_NAME.sub(
        lambda match: f"the backup of {_parse_archive_creation_time(match[0])}", text
    )
    sentence = _TIME.sub(
        lambda match: lowercase_first(format_time(match[0], now_ms)), sentence
    ).removesuffix(".")
    is_name = (name and sentence.startswith(name)) or _LEADING_NAME.match(sentence)
    return f"{sentence if is_name else sentence[:1].upper() + sentence[1:]}."


def _parse_archive_creation_time(name: str) -> str:
    parsed = parse_archive_name(name)
    return name if parsed is None else rfc3339(parsed.created_ms)


_DESTINATIONS_EXAMPLE: Final = """\
backup:
  enabled: true
  schedule: "0 3 * * *"
  storage:
    - name: near
      type: s3
      region: REGION
      bucket: NAME
    - name: far
      type: s3
      provider: b2
      region: REGION
      bucket: NAME
      offsite: true"""
_CHANNEL_EXAMPLE: Final = """\
alerts:
  - name: chat
    type: slack
    url_file: /etc/heroctl/chat.url"""


def build_setup_steps(status: StatusJson, backups: BackupStatusJson) -> tuple[SetupStep, ...]:
    """Return the setup steps for a new cluster, except one that an alert already asks for."""
    confirmed_by = [
        key["by"] or "an unknown user" for key in backups.get("keys", ()) if key["copied_at"]
    ]
    destinations = backups.get("destinations", {})
    has_offsite_backups = backups["next_run"] is not None and any(
        destination["offsite"] for destination in destinations.values()
    )
    channels = status.get("alert_channels", ())
    where, commands = _describe_config_change(status)
    steps = (
        _build_cluster_size_setup_step(status),
        SetupStep(
            "A copy of the cluster key is stored elsewhere",
            f"Confirmed by {confirmed_by[0]}.",
            is_done=True,
        )
        if confirmed_by
        else SetupStep(
            "Keep a copy of the cluster key elsewhere",
            "Backups cannot be restored without the key, and no copy of it has been confirmed. "
            "Keep a copy outside the cluster, then confirm it:",
            commands=("heroctl key confirm recovery-kit.txt",),
        ),
        SetupStep(
            "Backup destinations are configured",
            f"Backups are stored at {' and '.join(destinations)}.",
            is_done=True,
        )
        if has_offsite_backups
        else SetupStep(
            "Configure backup destinations",
            f"Add these keys to {where}. One destination must be offsite.",
            (_DESTINATIONS_EXAMPLE,),
            commands,
        ),
        SetupStep("An alert channel is configured", f"{', '.join(channels)}.", is_done=True)
        if channels
        else SetupStep(
            "Configure an alert channel",
            f"Add a chat, email or pager channel to {where}. Test the channel afterward.",
            (_CHANNEL_EXAMPLE,),
            (*commands, "heroctl alert test"),
        ),
        SetupStep(
            "Run a restore test",
            "This creates a backup, restores it on a temporary node and times the recovery.",
            commands=("heroctl backup run && heroctl backup test --run",),
        ),
    )
    has_key_alert = any(alert["name"] == "key_not_copied" for alert in status.get("alerts", ()))
    return (steps[0], *steps[2:]) if has_key_alert else steps


def _describe_config_change(status: StatusJson) -> tuple[str, tuple[str, ...]]:
    """Return where this cluster's backup and alert settings are, and how a change takes effect."""
    if status.get("is_config_shared"):
        where = "the output of heroctl config show --shared, then share that file"
        return where, ("heroctl config share FILE",)
    if status.get("has_unit", True):  # Nodes of release 0.4.0 do not report this.
        return "server.yaml on every node, then reload it", ("systemctl reload heroctl-server",)
    return "server.yaml or the arguments of open() on every node, then restart the node", ()


def describe_remaining_steps(setup_steps: Sequence[SetupStep]) -> str:
    """Describe how many setup steps remain, or return "" if there are none."""
    if not (count := sum(not step.is_done for step in setup_steps)):
        return ""
    return f"{spell_out_number(count)} step{' is' if count == 1 else 's are'} left."


def _build_cluster_size_setup_step(status: StatusJson) -> SetupStep:
    names = [member["name"] for member in list_voters(status)]
    if len(names) < 3:
        text = "With three nodes, one can fail without stopping writes. On each new machine, run:"
        is_shared = status.get("is_config_shared")
        command = "heroctl join HOST" if is_shared else "heroctl cluster join HOST:PORT"
        return SetupStep("Run three nodes", text, commands=(command,))
    if offline := [member["name"] for member in list_voters(status) if not member["is_connected"]]:
        return SetupStep(f"Bring {', '.join(offline)} back", facts.summarize_nodes(status).note)
    text = (
        f"{', '.join(names[:-1])} and {names[-1]} are members. {facts.summarize_nodes(status).note}"
    )
    return SetupStep(f"{spell_out_number(len(names))} nodes", text, is_done=True)
