"""Check that every alert has a scenario, and that the test operator rejects bad advice."""

from __future__ import annotations

import math
import re
from collections.abc import Mapping
from dataclasses import dataclass
from subprocess import CompletedProcess

import pytest

from heroctl_core.alerts.rules import RULES
from tests.harness.operators.hint_operator import Operator
from tests.harness.operators.hints import (
    ManualStep,
    PrintedCommand,
    PrintedOptions,
    Step,
    parse_steps,
)
from tests.harness.paths import ROOT

# To extend the operator to an area, delete its line and add tests/e2e/hints/test_AREA.py.
ALERTS_OF_OTHER_AREAS = {
    # tests/unit/cli/test_expiry.py runs the commands of these.
    "capacity": "token_expires token_expired limit_nearly_reached",
    "clocks": "clock_wrong time_ahead time_behind",
    "latency": "disk_slow link_slow",
    "nodes": "disk_nearly_full node_overloaded channel_failing evaluation_failed",
    "tasks": "task_failed task_overdue task_without_process task_unreadable",
    "jobs": "job_replicas_missing job_rollout_failed job_crash_loop job_held job_stalled",
    "agents": "agent_warning",
}


def test_every_alert_has_a_scenario() -> None:
    scenarios = (ROOT / "tests/e2e/hints").glob("test_*.py")
    source = "".join(path.read_text("utf-8") for path in scenarios)
    followed = set(re.findall(r'(?m)^ +operator\.(?:resolve|follow)_alert\("(\w+)"\)', source))
    exempt = set(" ".join(ALERTS_OF_OTHER_AREAS.values()).split())
    assert {rule.name for rule in RULES} - followed == exempt


@dataclass(frozen=True)
class RefusingTerminal:
    """A terminal that refuses the commands in `hints`."""

    hints: Mapping[str, str]

    def run(self, *arguments: object) -> CompletedProcess[str]:
        hint = self.hints.get(" ".join(map(str, arguments)))
        stderr = "" if hint is None else f"error: refused\nhint: {hint}\n"
        return CompletedProcess([], 9 if hint else 0, "", stderr)

    def start(self) -> None:
        pytest.fail("the operator accepted the advice")


@pytest.mark.parametrize(
    ("hint", "failure"),
    [
        ("try harder", "dead end"),
        ("run heroctl backup flush first", "circle"),
        ("add --accept-older; or run heroctl backup verify", "gives up data"),
        ("heroctl alert acknowledge backup_failed", "gives up data"),
        ("heroctl snapshot restore FILE", "nothing says what FILE is"),
        ("use heroctl recover", "incomplete"),
        ("heroctl backup doctor; " * 4, "too many commands"),
    ],
)
def test_bad_advice_fails_the_scenario(hint: str, failure: str) -> None:
    others = {"backup flush": "heroctl backup run", "recover": "see: heroctl recover --help"}
    operator = Operator(RefusingTerminal({"backup run": hint, **others}))
    with pytest.raises(AssertionError, match=failure):
        operator.resolve_refusal("refused", "backup", "run")


@dataclass
class WarningTerminal:
    """A terminal whose status shows a warning with a growing age, and then ends it."""

    advice: str
    polls_left: int = 20

    def run(self, *arguments: object) -> CompletedProcess[str]:
        self.polls_left -= 1
        warning = f"warning: it is {100 - self.polls_left} s old. {self.advice}\n"
        return CompletedProcess([], 0, "", warning if self.polls_left > 0 else "")

    def start(self) -> None:
        pass


@pytest.mark.parametrize(
    ("advice", "patience_s", "commands"),
    [
        ("To keep it, run: heroctl backup run", math.inf, ["backup run"]),
        ("Run: heroctl backup run", math.inf, []),
        ("Run: heroctl backup run", 0, ["backup run"]),
    ],
    ids=["decision", "transient", "lasting"],
)
def test_warning_whose_text_changes_is_followed_at_most_once(
    monkeypatch: pytest.MonkeyPatch, advice: str, patience_s: float, commands: list[str]
) -> None:
    monkeypatch.setattr("tests.harness.operators.hint_operator._POLL_S", 0)
    monkeypatch.setattr("tests.harness.operators.hint_operator._PATIENCE_S", patience_s)
    operator = Operator(WarningTerminal(advice))
    operator.resolve_status()
    assert operator.commands == commands


@pytest.mark.parametrize(
    ("choice", "step"),
    [
        ("heroctl backup timeline shows gaps", PrintedCommand(("backup", "timeline"))),
        ("run heroctl recover '/a b' again", PrintedCommand(("recover", "/a b"))),
        ("add --dest far and wait", PrintedOptions(("--dest", "far"))),
        ("use --online instead of --yes", PrintedOptions(("--online",), "--yes")),
        ("stop it: end the heroctl server process", ManualStep("stop it")),
    ],
)
def test_step_ends_where_the_sentence_continues(choice: str, step: Step) -> None:
    assert parse_steps(choice, ["stop it"], ["snapshot", "restore"]) == [step]
