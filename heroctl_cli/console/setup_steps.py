"""The setup steps on the overview. Each is listed until it is done."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from heroctl_core.responses.backups import BackupStatusJson
from heroctl_core.responses.cluster import StatusJson

from ..cluster import conditions
from ..cluster.health import Health
from .facts import summarize_nodes
from .health_summary import spell_out_number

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


@dataclass(frozen=True, slots=True)
class SetupStep:
    """A setup step. `blocks` are snippets of configuration.

    A step that `is_required` keeps the cluster from being healthy. The others are recommendations.
    """

    title: str
    text: str
    blocks: tuple[str, ...] = ()
    commands: tuple[str, ...] = ()
    is_done: bool = False
    is_required: bool = False


def build_setup_steps(
    status: StatusJson, health: Health, backups: BackupStatusJson
) -> tuple[SetupStep, ...]:
    """Return all steps while a required one is open, and after that only the open ones."""
    steps = (
        _build_nodes_step(status, health),
        _build_key_step(health, backups),
        _build_destinations_step(status, health, backups),
        _build_channel_step(status),
        _build_restore_test_step(status, health),
    )
    return tuple(step for step in steps if step and (health.open_steps or not step.is_done))


def describe_remaining_steps(steps: Sequence[SetupStep]) -> str:
    """Count the open steps, or return "" if none of them is required."""
    if not any(step.is_required for step in steps):
        return ""
    count = sum(not step.is_done for step in steps)
    return f"{spell_out_number(count)} step{' is' if count == 1 else 's are'} left."


def _build_nodes_step(status: StatusJson, health: Health) -> SetupStep:
    names = health.voters.names
    if len(names) < 3:
        text = "With three nodes, one can fail without stopping writes. On each new machine, run:"
        is_shared = status["is_config_shared"]
        command = "heroctl join HOST" if is_shared else "heroctl cluster join HOST:PORT"
        return SetupStep("Run three nodes", text, commands=(command,))
    note = summarize_nodes(health).note
    if offline := health.voters.missing:
        return SetupStep(f"Bring {', '.join(offline)} back", note)
    text = f"{', '.join(names[:-1])} and {names[-1]} are members. {note}"
    return SetupStep(f"{spell_out_number(len(names))} nodes", text, is_done=True)


def _build_key_step(health: Health, backups: BackupStatusJson) -> SetupStep:
    title = "Keep a copy of the cluster key elsewhere"
    text = "Without the key, no backup can be restored."
    if conditions.KEY_NOT_COPIED in health.open_steps:
        return SetupStep(title, f"{text} The alert above has the command.", is_required=True)
    for key in backups["keys"]:
        if key["copied_at"]:
            text = f"Confirmed by {key['by'] or 'an unknown user'}."
            return SetupStep("A copy of the cluster key is stored elsewhere", text, is_done=True)
    # No alert asks for a copy while backups are off, or are also encrypted for a public key.
    text += " Keep a copy outside the cluster, then confirm it:"
    return SetupStep(title, text, commands=("heroctl key confirm",))


def _build_destinations_step(
    status: StatusJson, health: Health, backups: BackupStatusJson
) -> SetupStep:
    destinations = backups["destinations"]
    is_on = backups["next_run"] is not None
    if is_on and any(destination["offsite"] for destination in destinations.values()):
        text = f"Backups go to {' and '.join(destinations)}."
        return SetupStep("Backup destinations are configured", text, is_done=True)
    where, commands = _describe_config_change(status)
    return SetupStep(
        "Add an offsite destination" if is_on else "Turn backups on",
        f"Only an offsite destination survives the loss of the site. Add keys like these {where}.",
        (_DESTINATIONS_EXAMPLE,),
        commands,
        is_required=conditions.BACKUPS_OFF in health.open_steps,
    )


def _build_channel_step(status: StatusJson) -> SetupStep:
    if channels := status["alert_channels"]:
        return SetupStep("An alert channel is configured", f"{', '.join(channels)}.", is_done=True)
    where, commands = _describe_config_change(status)
    return SetupStep(
        "Configure an alert channel",
        f"Without one, HeroCtl notifies no one of a failure. Add a chat, email or pager channel "
        f"{where}. Test the channel afterward.",
        (_CHANNEL_EXAMPLE,),
        (*commands, "heroctl alert test"),
    )


def _build_restore_test_step(status: StatusJson, health: Health) -> SetupStep | None:
    """Return the step, or None while the node does not know whether a test has passed."""
    if conditions.UNTESTED in health.open_steps:
        text = "This creates a backup, restores it on a temporary node and times the recovery."
        commands = conditions.RUN_RESTORE_TEST.commands
        return SetupStep("Run a restore test", text, commands=commands, is_required=True)
    if status.get("restore_tested_at"):
        return SetupStep("A restore test has passed", "A backup was restored.", is_done=True)
    return None


def _describe_config_change(status: StatusJson) -> tuple[str, tuple[str, ...]]:
    """Return where this cluster's backup and alert settings are, and how a change takes effect."""
    if status["is_config_shared"]:
        commands = ("heroctl config show --shared", "heroctl config share FILE")
        return "to a file with the shared configuration, then share that file", commands
    if status["has_unit"]:
        return "to server.yaml on every node, then reload it", ("systemctl reload heroctl-server",)
    return "to server.yaml or the arguments of open() on every node, then restart the node", ()
