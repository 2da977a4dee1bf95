"""An operator who knows only what HeroCtl prints, and follows it until the cluster is healthy.

The operator takes the first choice of an error or of the status, fills in its placeholders, runs
it, and repeats. It fails a test if the advice is a dead end, leads in a circle, gives up data, or
takes too many commands. Nothing here is specific to backups, except the list of lossy commands.
"""

from __future__ import annotations

import math
import re
import shlex
import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from subprocess import CompletedProcess
from typing import Final, Protocol

from heroctl_cli.cluster.joining import JOIN_ALERT
from tests.harness.operators import hints
from tests.harness.operators.hints import ManualStep, PrintedCommand, PrintedOptions, Problem, Step
from tests.harness.polling import DEADLINE_S, wait

# Reading the status, starting or stopping a server, and answering a prompt do not count.
COMMANDS_MAX: Final = 3
_LOSSY: Final = re.compile(
    r"--accept-older|--allow-older|--newest|\b(?:delete|yield|acknowledge) |prune.* --yes"
)
_PLACEHOLDER: Final = re.compile(r"(?:^|(?<=/))[A-Z]{2,}(?::[A-Z]+)?$")
_NEEDS_TERMINAL: Final = "cannot ask for confirmation without a terminal"
_POLL_S: Final = 0.2
# These problems do not end by themselves soon. Any other one may only show work in progress, such
# as the retry of an upload, so the operator gives it ample time before spending a command on it.
_NEEDS_DECISION: Final = re.compile(
    r"key_not_copied|revisions_lost|backup_failed|restore_test_failed"
    r"|If the old machines are|To keep |heroctl key finish"
)
_PATIENCE_S: Final = DEADLINE_S / 4


class Terminal(Protocol):
    """The machine at which the operator sits."""

    def run(self, *arguments: object) -> CompletedProcess[str]:
        """Run a `heroctl` command."""

    def start(self) -> None:
        """Start the server, unless it is running."""


def _drop_option(words: list[str], option: str | None) -> list[str]:
    """Return a command line without `option` and, in the case of --at, its value."""
    if option is None or option not in words:
        return words
    start = words.index(option)
    end = start + (2 if option == "--at" else 1)
    return words[:start] + words[end:]


@dataclass
class Operator:
    """An operator who resolves one incident.

    Attributes:
        terminal: Where the commands run.
        placeholders: What the operator knows, such as the path for KIT. A pattern stands for its
            first match in the problem that was printed.
        manual_steps: What a person does when HeroCtl prints a phrase. A step that returns a list
            corrects the command line.
        situation: A phrase of the choice that applies, where the first one cannot be followed.
        accepted_loss: A lossy command or option that is right in this scenario.
        commands_max: The number of commands that the operator may run.
        commands: The commands that it has run.
    """

    terminal: Terminal
    placeholders: Mapping[str, object] = field(default_factory=dict)
    manual_steps: Mapping[str, Callable[[], object]] = field(default_factory=dict)
    situation: str | None = None
    accepted_loss: str | None = None
    commands_max: int = COMMANDS_MAX
    commands: list[str] = field(default_factory=list, init=False)
    _followed: set[str] = field(default_factory=set, init=False)
    _done: set[str] = field(default_factory=set, init=False)
    _due_s: dict[tuple[object, ...], float] = field(default_factory=dict, init=False)
    _last_status: list[Problem] | None = field(default=None, init=False)

    def resolve_alert(self, name: str) -> None:
        """Wait for the alert `name`, and follow the advice from there."""
        self.follow_alert(name)
        self.resolve_status()

    def follow_alert(self, name: str) -> None:
        """Wait for the alert `name` and follow its advice, without waiting for it to end."""
        # The status gives a join one line, which refers to the list of alerts.
        read = self._list_alerts if name == JOIN_ALERT else self._read_status
        alerts = wait(lambda: [each for each in read() if each.alert == name], every_s=_POLL_S)
        self._follow_once(alerts[0])

    def resolve_warning(self, text: str) -> None:
        """Wait for a warning that contains `text`, and follow the advice from there."""
        self._follow_once(self._wait_for(lambda problem: text in problem.text))
        self.resolve_status()

    def resolve_refusal(self, text: str, *command: object) -> None:
        """Run a command that must be refused with `text`, and follow the advice from there."""
        words = [str(word) for word in command]
        error = hints.parse_error(self._run_confirmed(words).stderr)
        assert error is not None and text in error.text, f"not refused with {text!r}: {error}"
        self._follow(error, words)
        self.resolve_status()

    def resolve_status(self) -> None:
        """Follow the advice in the status until it shows no problem."""
        self.terminal.start()
        wait(self._follow_status, every_s=_POLL_S)

    def _wait_for(self, matches: Callable[[Problem], bool]) -> Problem:
        return wait(lambda: next(filter(matches, self._read_status()), None), every_s=_POLL_S)

    def _follow_status(self) -> bool:
        """Follow the first new advice in the status. Return whether no problem is left."""
        problems = self._read_status()
        if due := [problem for problem in problems if self._is_due(problem)]:
            self._follow_once(due[0])
        return not problems

    def _identify(self, problem: Problem) -> tuple[object, ...]:
        """Return what stays the same about a problem while ages and counts in its text change."""
        return problem.alert, *self._choose_steps(problem, ())

    def _is_due(self, problem: Problem) -> bool:
        """Return whether to follow the advice for a problem in the status now."""
        steps = self._choose_steps(problem, ())
        now_s = time.monotonic()
        needs_operator = (
            _NEEDS_DECISION.search(problem.alert or problem.text)
            or (self.situation is not None and self.situation in problem.advice)
            or all(isinstance(step, ManualStep) for step in steps)
        )
        # A node that confirms itself can show the general advice just after its start.
        is_declared = any("--others-destroyed" in line for line in self.commands)
        is_confirming = is_declared and "If the old machines are" in problem.text
        due_s = now_s if needs_operator and not is_confirming else now_s + _PATIENCE_S
        return bool(steps) and now_s >= self._due_s.setdefault(self._identify(problem), due_s)

    def _follow_once(self, problem: Problem) -> None:
        self._due_s[self._identify(problem)] = math.inf
        self._follow(problem)

    def _list_alerts(self) -> list[Problem]:
        return hints.parse_status(self.terminal.run("alert", "list").stdout, "")

    def _read_status(self) -> list[Problem]:
        result = self.terminal.run("status", "--exit-code")
        problems = hints.parse_status(result.stdout, result.stderr)
        problems = [problem for problem in problems if not problem.is_acknowledged]
        if result.returncode:
            problems.append(Problem("the node does not accept writes", ""))
        if problems != self._last_status:
            self._last_status = problems
            print("status:" if problems else "status: healthy", *problems, sep="\n  ")
        return problems

    def _choose_steps(self, problem: Problem, refused: Sequence[str]) -> list[Step]:
        """Return the steps of the first choice, or of the one that fits the situation."""
        choices = {
            choice: steps
            for choice in hints.split_choices(problem.advice)
            if (steps := hints.parse_steps(choice, self.manual_steps, refused))
        }
        fitting = [choice for choice in choices if self.situation and self.situation in choice]
        return next((choices[choice] for choice in fitting or choices), [])

    def _follow(self, problem: Problem, refused: Sequence[str] = ()) -> None:
        """Take the steps of one choice. Repeat the `refused` command unless one replaces it."""
        assert problem.advice not in self._followed, f"the advice leads in a circle: {problem}"
        self._followed.add(problem.advice)
        steps = self._choose_steps(problem, refused)
        retry = list(refused)
        assert steps, f"the advice is a dead end: {problem}"
        for step in steps:
            match step:
                case ManualStep(phrase):
                    corrected = self._act(phrase)
                    retry = [*map(str, corrected)] if isinstance(corrected, list) else retry
                case PrintedOptions(words, replaced):
                    retry = _drop_option(retry, replaced)
                    retry += self._fill_in(words, problem)
                case PrintedCommand(words):
                    self._execute(self._fill_in(words, problem))
        has_command = any(isinstance(step, PrintedCommand) for step in steps)
        if retry and (retry != list(refused) or not has_command):
            self._execute(retry)

    def _act(self, phrase: str) -> object:
        if phrase in self._done:
            return None
        self._done.add(phrase)
        print(f"manual step: {phrase}")
        return self.manual_steps[phrase]()

    def _fill_in(self, words: Sequence[str], problem: Problem) -> list[str]:
        def look_up(placeholder: re.Match[str]) -> str:
            value = self.placeholders.get(placeholder[0])
            if isinstance(value, re.Pattern):
                value = next(iter(value.findall(f"{problem.text} {problem.advice}")), None)
            assert value is not None, f"nothing says what {placeholder[0]} is: {problem}"
            return str(value)

        if words[0] == "server":
            return ["server"]
        return [_PLACEHOLDER.sub(look_up, word) for word in words]

    def _execute(self, words: list[str]) -> None:
        """Run a command, and do what its output asks for."""
        if words[0] in ("server", "status"):
            self.terminal.start()
            return
        line = shlex.join(words)
        is_accepted = self.accepted_loss is not None and self.accepted_loss in line
        assert is_accepted or not _LOSSY.search(line), f"the first choice gives up data: {line}"
        self.commands.append(line)
        assert len(self.commands) <= self.commands_max, f"too many commands: {self.commands}"
        result = self._run_confirmed(words)
        assert "--help" not in result.stderr, f"the command is incomplete or wrong: {result.stderr}"
        if error := hints.parse_error(result.stderr):
            self._follow(error, words)
            return
        for phrase in self.manual_steps:
            if phrase in result.stdout + result.stderr:
                self._act(phrase)
        if preview := re.search(r"(.*); (pass --.*)", result.stderr):
            self._follow(Problem(preview[1], preview[2]), words)

    def _run_confirmed(self, words: list[str]) -> CompletedProcess[str]:
        """Run a command, and answer its prompt with the options that it names."""
        result = self.terminal.run(*words)
        error = hints.parse_error(result.stderr)
        if error is not None and _NEEDS_TERMINAL in error.text:
            result = self.terminal.run(*words, *shlex.split(error.advice.partition("pass ")[2]))
        print(f"$ heroctl {shlex.join(words)}\n{result.stderr}{result.stdout}")
        return result
