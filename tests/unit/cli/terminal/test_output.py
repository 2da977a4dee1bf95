"""Users' text is complete in a pipe and escaped on a terminal, and prompts can be declined."""

from __future__ import annotations

import io
import json
import re
import sys
from collections.abc import Callable
from typing import Any

import pytest

from heroctl_cli.main import run
from heroctl_cli.terminal import output
from heroctl_core.base.codec import pack
from heroctl_core.base.recorded_phrases import STALE_READ_HINT
from heroctl_core.errors import ReadOnly
from heroctl_core.services.access_control.authorization import OPERATOR
from heroctl_core.state.commands import PutJob
from tests.harness.in_memory.memory_node import ServedNode


def test_long_cell_is_not_truncated_in_a_pipe(cli: Callable[..., Any], served: ServedNode) -> None:
    name = "x" * 250
    served.node.jobs.put(name, {"image": "y" * 300}, labels={"k": "[bold]v[/bold]"})
    lines = cli("job", "list").out.splitlines()
    assert len(lines) == 2
    assert lines[1].split()[:2] == [name, "y" * 300] and "k=[bold]v[/bold]" in lines[1]


HOSTILE = "a\x1b[2J\x9b1m\x07\u202eb"


def put_legacy_job(served: ServedNode, spec: dict[str, str], label: str) -> None:
    """Write job web with a label that only an older node would accept."""
    command = PutJob("web", pack(spec), {"k": label}, None)
    served.node.submit(command, OPERATOR).result()


@pytest.mark.parametrize("form", ["table", "json", "yaml"])
def test_control_characters_are_escaped_in_results_and_errors(
    cli: Callable[..., Any], served: ServedNode, form: str
) -> None:
    put_legacy_job(served, {"image": HOSTILE}, HOSTILE + "\nforged")
    shown = [cli("job", "list", "-o", form), cli("job", "get", HOSTILE, "-o", form)]
    assert [done.code for done in shown] == [0, 6]
    for done in shown:
        assert not {"\x1b", "\x9b", "\x07"} & set(done.out + done.err)
        assert re.search(r"\\(u001b|e)\[2J", done.out + done.err)
    assert "\nforged" not in shown[0].out
    if form == "json":
        assert json.loads(shown[0].out)[0]["spec"]["image"] == HOSTILE


def test_secret_value_is_escaped_on_a_terminal(
    cli: Callable[..., Any], served: ServedNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Only a pipe or a file gets the raw bytes, because another user may have written them."""
    monkeypatch.setattr(sys.stdout, "isatty", lambda: True)
    served.node.secrets.put("db", HOSTILE)
    shown = r"a\u001b[2J\u009b1m\u0007\u202eb"
    assert cli("secret", "get", "db", "--value").out == shown + "\n"
    served.node.secrets.put("db", b"\xff\x1b[2J")
    assert cli("secret", "get", "db", "--value").out == r"\xff\u001b[2J" + "\n"


def test_tab_in_a_cell_is_escaped(cli: Callable[..., Any], served: ServedNode) -> None:
    put_legacy_job(served, {}, "a\tb")
    assert "k=a\\tb" in cli("job", "list").out


class Terminal(io.StringIO):
    """Terminal input that raises KeyboardInterrupt if `typed` is None."""

    def __init__(self, typed: str | None) -> None:
        super().__init__(typed)
        self._interrupts = typed is None

    def isatty(self) -> bool:
        return True

    def readline(self, size: int | None = -1, /) -> str:
        if self._interrupts:
            raise KeyboardInterrupt
        return super().readline(-1 if size is None else size)


UNCHANGED = "not confirmed: nothing was changed"


@pytest.mark.parametrize(
    ("typed", "code", "error"),
    [("n\n", 1, UNCHANGED), ("", 1, UNCHANGED), (None, 130, "interrupted")],
)
def test_declined_or_interrupted_prompt_prints_error_on_a_new_line(
    monkeypatch: pytest.MonkeyPatch,
    capfd: pytest.CaptureFixture[str],
    typed: str | None,
    code: int,
    error: str,
) -> None:
    monkeypatch.setattr("sys.stdin", Terminal(typed))
    assert run(["job", "delete", "web"]) == code
    shown = "".join(capfd.readouterr())
    ended = "" if typed else "\n"
    assert shown.endswith(f"delete job web? [y/N]: {ended}error: {error}\n"), shown


@pytest.mark.parametrize("output_format", ["table", "json"])
def test_hint_omits_the_argument_that_only_programs_can_pass(capsys, output_format):
    error = ReadOnly("no quorum", hint=f"{STALE_READ_HINT}; check heroctl status")
    output.print_error(error, output.CliSettings(output_format=output_format))
    printed = capsys.readouterr().err
    assert "check heroctl status" in printed and "consistency" not in printed
