"""An operator at a simulated site who runs the commands that alerts and hints print."""

from __future__ import annotations

import re
from collections.abc import Collection
from typing import Final

from heroctl_core.values.alerts import Alert

from .site import YES, CommandResult, SimulatedSite, SiteMachine
from .threads import let_time_pass

_ALERTS_MAX: Final = 5
_HINTS_MAX: Final = 3
_EFFECT_S: Final = 6  # The status follows a command within this time.
_COMMAND: Final = re.compile(r"heroctl ([a-z].*?)(?=[;,)]|\. | or |$)", re.MULTILINE)
_OPTION: Final = re.compile(r"--allow-older|--timeline [0-9a-f][\w-]+")


def follow_alerts(site: SimulatedSite, machine: SiteMachine, lasting: Collection[str]) -> None:
    """Follow each alert until it ends, except those named in `lasting`, or raise Violation."""
    for _ in range(_ALERTS_MAX):
        alerts = [alert for alert in machine.read_alerts() if alert.name not in lasting]
        if not alerts:
            return
        _follow_alert(site, machine, alerts[0])
    site.fail(f"dead end: {alerts[0].name} remains: {alerts[0].text}; {alerts[0].action}")


def _follow_alert(site: SimulatedSite, machine: SiteMachine, alert: Alert) -> None:
    site.record(f"follow {alert.name}")
    is_choice = "; or: " in alert.action
    starts = ("heroctl server", "systemctl")  # There is no other node to start.
    commands = [command for command in alert.commands if not command.startswith(starts)]
    for command in commands[:1] if is_choice else commands:
        follow_hints(site, machine, command.removeprefix("heroctl "))
        for _ in range(_EFFECT_S):
            if alert.key not in (each.key for each in machine.read_alerts()):
                return
            let_time_pass(1)


def follow_hints(site: SimulatedSite, machine: SiteMachine, command: str) -> CommandResult:
    """Run a command. If it is refused, add the option or run the command that its hint names."""
    result = _run_completed(site, machine, command)
    for _ in range(_HINTS_MAX):
        hint = result.stderr.partition("\nhint: ")[2]
        # A cluster that this one could join no longer exists when advice is followed.
        commands = [each for each in _COMMAND.findall(hint) if not each.startswith("join")]
        if "with --online" in hint and command.startswith("snapshot restore "):
            command = command.replace("--others-destroyed", "--online")
        elif option := _OPTION.search(hint):
            command += f" {option[0]}"
        elif commands:
            command = commands[0]
            if f"{command}, then heroctl " in hint:
                _run_completed(site, machine, command)
                command = commands[1]
        else:
            break
        result = _run_completed(site, machine, command)
    return result


def _run_completed(site: SimulatedSite, machine: SiteMachine, command: str) -> CommandResult:
    """Fill in the recovery kit, answer the prompt, and stop the node for an offline restore."""
    if command == "key kit FILE":  # The new kit replaces the one in the vault.
        site.kit = site.kit.with_name(f"{site.kit.name}-new")
    command = re.sub(r"\bKIT\b|(?<=^key kit )FILE|(?<=^key confirm )FILE", str(site.kit), command)
    if not command.startswith("snapshot restore "):
        return machine.run(command)
    command = command.replace("snapshot restore", f"snapshot restore {YES}")
    if "--online" in command or "--force-bootstrap" in command:
        return machine.run(command)
    machine.kill()
    result = machine.run(command)
    machine.start()
    return result
