"""--help groups commands and restore options by task, and omits none."""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Any

import click
import pytest

from heroctl_cli.main import heroctl
from heroctl_cli.terminal.sections import RESTORE_OPTIONS

RESTORES = ("recover", "snapshot restore", "snapshot restore-object", "snapshot export")
GENERAL = {"--progress", "--output", "--addr", "--context", "--report", "--verbose"}


def find_command(path: str) -> Any:
    command: Any = heroctl
    for name in path.split():
        command = command.get_command(click.Context(command), name)
    return command


@pytest.mark.parametrize(
    ("path", "first"), [("", "status"), ("backup", "status"), ("snapshot", "save")]
)
def test_commands_are_listed_once_with_the_everyday_ones_first(
    cli: Callable[..., Any], path: str, first: str
) -> None:
    text = cli(*path.split(), "--help").out.partition("Show this message and exit.")[2]
    listed = re.findall(r"^  ([a-z-]+)  ", text, re.MULTILINE)
    assert listed[0] == first
    assert sorted(listed) == find_command(path).list_commands(click.Context(heroctl))


@pytest.mark.parametrize("path", RESTORES)
def test_every_restore_option_is_listed_below_its_task(cli: Callable[..., Any], path: str) -> None:
    tasks, _, rest = cli(*path.split(), "--help").out.partition("Other options:")
    assert "\nChoose the state:\n" in tasks
    for option in find_command(path).params:
        if isinstance(option, click.Option):
            name = max(option.opts, key=len)
            assert re.search(rf"^  (-o, )?{name}\b", rest if name in GENERAL else tasks, re.M), name


def test_sections_name_only_options_that_exist() -> None:
    known = {name for path in RESTORES for each in find_command(path).params for name in each.opts}
    assert {name for names in RESTORE_OPTIONS.values() for name in names.split()} <= known


@pytest.mark.parametrize("group", ["backup", "snapshot"])
def test_help_needs_no_internal_terms(cli: Callable[..., Any], group: str) -> None:
    paths = [[group, name] for name in find_command(group).commands]
    for words in (*paths, [group], ["recover"]):
        text = cli(*words, "--help").out
        assert not re.findall("archive|segment|generation|epoch|lineage", text), words
