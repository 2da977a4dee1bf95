"""Tests that commands in messages can be pasted into a shell, whatever paths they contain."""

from __future__ import annotations

import ast
import re
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

import heroctl_cli
import heroctl_core
from heroctl_cli.main import COMMANDS
from heroctl_core.base.formatting import quote_last_argument, shell_quote

# This matches the text before a value that is part of a command or follows an option.
_IN_COMMAND = re.compile(
    rf"(?:^|[\s(:;])(?:heroctl (?:{'|'.join(COMMANDS)})|chmod|chown|mv|cp|rm|\.) ([^.;:,()]* )?$"
    r"|^(?!-).*\s--?[a-z][a-z-]* $"  # A message that starts with an option describes it.
)


def bare_values(source: str) -> Iterator[tuple[int, str]]:
    """Yield the line and text of each command value that is not shell-quoted."""
    tree = ast.parse(source)
    quoted = {  # These names hold results of shell_quote().
        name.id
        for node in ast.walk(tree)
        if isinstance(node, ast.Assign) and shell_quote.__name__ in ast.unparse(node.value)
        for target in node.targets
        for name in ast.walk(target)
        if isinstance(name, ast.Name)
    }
    for node in ast.walk(tree):
        text = ""
        for part in node.values if isinstance(node, ast.JoinedStr) else ():
            if isinstance(part, ast.Constant):
                text += str(part.value)
                continue
            assert isinstance(part, ast.FormattedValue)
            value = ast.unparse(part.value)
            is_number = part.format_spec is not None  # as in {revision:d}
            if _IN_COMMAND.search(text) and not (is_number or _is_quoted(part.value, quoted)):
                yield part.lineno, f"{text}{{{value}}}"
            text += "VALUE"


def _is_quoted(value: ast.expr, quoted: set[str]) -> bool:
    if isinstance(value, ast.Call):
        return ast.unparse(value.func) in (shell_quote.__name__, quote_last_argument.__name__)
    return isinstance(value, ast.Name) and value.id in quoted


def test_every_value_in_a_command_is_quoted() -> None:
    folders = [Path(package.__path__[0]) for package in (heroctl_core, heroctl_cli)]
    found = [
        f"{path}:{line}: {text}"
        for folder in folders
        for path in folder.rglob("*.py")
        for line, text in bare_values(path.read_text(encoding="utf-8"))
    ]
    assert not found, "use formatting.shell_quote():\n" + "\n".join(found)


@pytest.mark.parametrize(
    ("source", "is_found"),
    [
        ('f"chmod 600 {path}"', True),
        ('f"make one: heroctl key generate {path}"', True),
        ('f"say --yes --confirm-cluster {word}"', True),
        ('f"talk to it: . {path}"', True),
        ('f"chmod 600 {shell_quote(path)}"', False),
        ('f"heroctl {version}"', False),
        ('f"{path} is a folder"', False),
        ('f"--since {since} is after --until {until}"', False),
    ],
)
def test_unquoted_value_in_a_command_is_detected(source: str, is_found: bool) -> None:
    assert bool(list(bare_values(source))) is is_found


@pytest.mark.process
@pytest.mark.parametrize(
    "name", ["plain.key", "my keys/it's", "-x", "~", "$HOME", "a\nb", "größe", "a\u00a0b", "\udcff"]
)
def test_quoted_path_round_trips_through_bash(name: str) -> None:
    word = shell_quote(Path(name))
    done = subprocess.run(["bash", "-c", f"printf %s {word}"], capture_output=True, check=True)
    assert Path(done.stdout.decode(errors="surrogateescape")) == Path(name)
    assert word.isprintable()
