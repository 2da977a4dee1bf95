"""Tests that commands in messages can be pasted: they are quoted, and the parser accepts them."""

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
from tests.harness.operators.printed_commands import (
    extract_template_text,
    find_commands,
    find_constants,
    find_messages,
    find_usage_error,
)
from tests.harness.paths import ROOT

PACKAGES = [Path(package.__path__[0]) for package in (heroctl_core, heroctl_cli)]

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


@pytest.mark.slow
def test_every_value_in_a_command_is_quoted() -> None:
    found = [
        f"{path}:{line}: {text}"
        for package in PACKAGES
        for path in package.rglob("*.py")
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


def list_usage_errors(text: str) -> list[str]:
    return [
        f"heroctl {' '.join(words)}: {error}"
        for words in find_commands(text)
        if (error := find_usage_error(words, is_prose=True))
    ]


def test_parser_accepts_every_command_in_a_message() -> None:
    paths = [path for package in PACKAGES for path in package.rglob("*.py")]
    sources = [path.read_text(encoding="utf-8") for path in paths]
    trees = [ast.parse(source) for source in sources if re.search("heroctl |COMMAND", source)]
    imported = {
        name: value
        for tree in trees
        for name, value in find_constants(tree).items()
        if "heroctl " in ast.unparse(value)
    }
    text = "\n".join(
        message
        for tree in trees
        for message in find_messages(tree, imported | find_constants(tree))
    )
    assert len([*find_commands(text)]) > 400  # Otherwise the search misses commands.
    assert not (errors := list_usage_errors(text)), "\n".join(errors)


def test_parser_accepts_every_command_in_a_console_template() -> None:
    paths = [path for package in PACKAGES for path in package.rglob("*.html")]
    text = "\n".join(extract_template_text(path.read_text(encoding="utf-8")) for path in paths)
    assert [*find_commands(text)]
    assert list_usage_errors(text) == []


@pytest.mark.parametrize(
    ("source", "is_wrong"),
    [
        ('"run heroctl backup run --accept-older to continue"', False),
        ('f"heroctl snapshot restore {path} --online, or wait"', False),
        ('"run heroctl backups run"', True),
        ('"run heroctl backup start now"', True),
        ('f"heroctl snapshot restore {path} --no-such"', True),
        ('"heroctl snapshot restore --latest --confirm-cluster"', True),
        ('"heroctl backup status NAME"', True),
        ('"heroctl recover --key-file KIT"', True),
        ('RUN = "heroctl backup run"; f"try {RUN} --no-such"', True),
        ('"heroctl backup run" + (" --no-such" if is_old else "")', True),
    ],
)
def test_wrong_command_in_a_message_is_detected(source: str, is_wrong: bool) -> None:
    tree = ast.parse(source)
    text = "\n".join(find_messages(tree, find_constants(tree)))
    assert bool(list_usage_errors(text)) is is_wrong


@pytest.mark.process
@pytest.mark.parametrize(
    "name", ["plain.key", "my keys/it's", "-x", "~", "$HOME", "a\nb", "größe", "a\u00a0b", "\udcff"]
)
def test_quoted_path_round_trips_through_bash(name: str) -> None:
    word = shell_quote(Path(name))
    done = subprocess.run(["bash", "-c", f"printf %s {word}"], capture_output=True, check=True)
    assert Path(done.stdout.decode(errors="surrogateescape")) == Path(name)
    assert word.isprintable()


def test_leading_equals_sign_is_quoted_for_zsh() -> None:
    assert shell_quote("=old.key") == "'=old.key'"
    assert shell_quote("a=b") == "a=b"


def test_demos_print_no_comment_after_a_command() -> None:
    """An interactive zsh passes a comment to the command as arguments."""
    calls = [
        ast.unparse(node)
        for path in (ROOT / "scripts/demo").glob("*.py")
        for node in ast.walk(ast.parse(path.read_text(encoding="utf-8")))
        if isinstance(node, ast.Call) and ast.unparse(node.func) == "print_command"
    ]
    assert calls
    assert [call for call in calls if " # " in call] == []
