"""heroctl alert test, and the alerts in heroctl status."""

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
from tests.harness.alerts import make_acknowledgements
from tests.harness.memory_node import ServedNode

Cli = Callable[..., Any]


class Channel:
    """Takes everything, or nothing."""

    def __init__(self, name: str, problem: str | None = None) -> None:
        self.name = name
        self._problem = problem

    def send(self, _: object) -> None:
        if self._problem is not None:
            raise ChannelError(self._problem)


def use(served: ServedNode, folder: Path, *channels: Channel) -> Alerts:
    """Lets the node tell its alerts over these."""
    facts = AlertFacts(now_ms=1, since_ms=1, node="memory", diverged="n2 had another state")
    replicator = served.node.replicator
    served.node.alerts = Alerts(
        replicator, lambda _: facts, make_acknowledgements(replicator), channels, folder,
        SystemClock(),
        cluster="c", node="n",
    )  # fmt: skip
    return served.node.alerts


def test_a_test_says_which_channels_work(cli: Cli, served: ServedNode, tmp_path: Path) -> None:
    """The way of an alert is tried before it is needed. Exit 1 when one fails."""
    done = cli("alert", "test")
    assert done.code == 2 and "no alert channel is configured" in done.err
    use(served, tmp_path, Channel("chat"))
    done = cli("alert", "test")
    assert (done.code, done.out) == (0, "CHANNEL  RESULT\nchat     ok\n")
    use(served, tmp_path, Channel("chat"), Channel("mail", "no such user"))
    done = cli("alert", "test", "-o", "json")
    assert (
        done.code == 1 and json.loads(done.err)["message"] == "1 of 2 alert channels failed: mail"
    )
    assert json.loads(done.out)[1] == {"name": "mail", "problem": "no such user"}


def test_the_status_shows_what_is_wrong(cli: Cli, served: ServedNode, tmp_path: Path) -> None:
    """With what to do, below the members; nothing when nothing is."""
    assert "what to do" not in cli("status").out
    use(served, tmp_path).evaluate()
    shown = cli("status").out
    assert shown.splitlines()[-2:] == [
        "critical: n2 had another state (state_differs)",
        "  what to do: save a snapshot of each node first: heroctl snapshot save FILE",
    ]
    assert json.loads(cli("status", "-o", "json").out)["alerts"][0]["name"] == "state_differs"


def test_somebody_is_on_it(cli: Cli, served: ServedNode, tmp_path: Path) -> None:
    """Everybody sees who it is, and what is wrong in parts."""
    assert cli("alert", "list").err == "this node reports no active alerts\n"
    use(served, tmp_path).evaluate()
    assert "  acknowledged by " in cli("alert", "acknowledge", "state_differs").out
    [found] = json.loads(cli("alert", "list", "-o", "json").out)
    assert found["acknowledged"]["by"].startswith("local:")
    assert (found["what"], found["cause"]) == ("n2 had another state", "")
    assert found["commands"] == ["heroctl snapshot save FILE"]
    refused = cli("alert", "acknowledge", "state_differs", "n2")
    assert (
        refused.code != 0 and "no alert state_differs for n2 is active on this node" in refused.err
    )


def test_what_to_do_can_be_typed(cli: Cli) -> None:
    """Every command that an alert names exists."""
    told = " ".join(command for rule in RULES for command in rule.commands)
    for words in re.findall(r"heroctl ([a-z]+(?: [a-z][a-z-]*)?)(?: (--[a-z]+))?", told):
        command, option = words
        done = cli(*command.split(), "--help")
        assert done.code == 0 and option in done.out, words
