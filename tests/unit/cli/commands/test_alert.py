"""Tests for `heroctl alert` and for the alerts in `heroctl status`."""

from __future__ import annotations

import json
import re
from collections.abc import Callable
from pathlib import Path
from typing import Any

from heroctl_core.alerts.alerts import Alerts
from heroctl_core.alerts.facts import AlertFacts
from heroctl_core.alerts.rules import RULES
from heroctl_core.base.clock import SystemClock
from heroctl_core.errors import ChannelError
from tests.harness.in_memory.alerts import make_acknowledgements
from tests.harness.in_memory.memory_node import ServedNode

Cli = Callable[..., Any]


class Channel:
    """A channel that either accepts or fails every notification."""

    def __init__(self, name: str, problem: str | None = None) -> None:
        self.name = name
        self._problem = problem

    def send(self, _: object) -> None:
        if self._problem is not None:
            raise ChannelError(self._problem)


def use_channels(served: ServedNode, folder: Path, *channels: Channel) -> Alerts:
    """Make the node send its alerts to `channels`."""
    facts = AlertFacts(now_ms=1, since_ms=1, node="memory", diverged="n2 had another state")
    replicator = served.node.replicator
    served.node.alerts = Alerts(
        replicator, lambda _: facts, make_acknowledgements(replicator), channels, folder,
        SystemClock(),
        cluster="c", node="n",
    )  # fmt: skip
    return served.node.alerts


def test_alert_test_reports_each_channel_and_exits_1_on_failure(
    cli: Cli, served: ServedNode, tmp_path: Path
) -> None:
    done = cli("alert", "test")
    assert done.code == 2 and "no alert channel is configured" in done.err
    use_channels(served, tmp_path, Channel("chat"))
    done = cli("alert", "test")
    assert (done.code, done.out) == (0, "CHANNEL  RESULT\nchat     ok\n")
    use_channels(served, tmp_path, Channel("chat"), Channel("mail", "no such user"))
    done = cli("alert", "test", "-o", "json")
    assert (
        done.code == 1 and json.loads(done.err)["message"] == "1 of 2 alert channels failed: mail"
    )
    assert json.loads(done.out)[1] == {"name": "mail", "problem": "no such user"}


def test_status_shows_active_alerts_with_next_steps(
    cli: Cli, served: ServedNode, tmp_path: Path
) -> None:
    assert "what to do" not in cli("status").out
    use_channels(served, tmp_path)._evaluate()
    shown = cli("status").out
    assert shown.split("\n\n")[1].splitlines() == [
        "critical: n2 had another state (state_differs)",
        (
            "  what to do: save a snapshot of each node first, then restart the nodes one at a "
            "time: heroctl snapshot save FILE"
        ),
    ]
    assert json.loads(cli("status", "-o", "json").out)["alerts"][0]["name"] == "state_differs"


def test_acknowledged_alert_shows_who_acknowledged_it(
    cli: Cli, served: ServedNode, tmp_path: Path
) -> None:
    assert cli("alert", "list").err == "this node reports no active alerts\n"
    use_channels(served, tmp_path)._evaluate()
    assert "  acknowledged by " in cli("alert", "acknowledge", "state_differs").out
    [found] = json.loads(cli("alert", "list", "-o", "json").out)
    assert found["acknowledged"]["by"].startswith("local:")
    assert (found["what"], found["cause"]) == ("n2 had another state", "")
    assert found["commands"] == ["heroctl snapshot save FILE"]
    refused = cli("alert", "acknowledge", "state_differs", "n2")
    assert (
        refused.code != 0 and "no alert state_differs for n2 is active on this node" in refused.err
    )


def test_empty_list_without_a_quorum_is_not_presented_as_complete(
    cli: Cli, served: ServedNode
) -> None:
    served.node.replicator.go_read_only()
    done = cli("alert", "list", "-o", "json")
    assert (done.code, json.loads(done.out)) == (0, [])
    assert "no quorum, so alerts may be missing" in done.err


def test_commands_suggested_by_alerts_exist(cli: Cli) -> None:
    expected = " ".join(command for rule in RULES for command in rule.commands)
    for words in re.findall(r"heroctl ([a-z]+(?: [a-z][a-z-]*)?)(?: (--[a-z]+))?", expected):
        command, option = words
        done = cli(*command.split(), "--help")
        assert done.code == 0 and option in done.out, words
