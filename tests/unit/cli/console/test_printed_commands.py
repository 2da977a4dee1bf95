"""How the console completes the commands that it prints."""

from __future__ import annotations

import re
import shlex
from pathlib import Path

import click
import pytest

from heroctl_cli.cluster.selection import (
    ClusterSelection,
    select_addresses,
    select_context,
    select_local_node,
)
from heroctl_cli.console.printed_commands import add_selection, describe_requirements
from heroctl_cli.main import heroctl
from heroctl_core.alerts.rules import RULES

SELECTION = ClusterSelection("--addr A", "HEROCTL_CONFIG=/c")
ALERT_COMMANDS = sorted({each.format("1") for rule in RULES for each in rule.commands})


@pytest.mark.parametrize(
    "expected",
    [
        "heroctl backup run{ --addr A} && heroctl backup test{ --addr A} --run",
        "run heroctl backup verify{ --addr A} and heroctl backup run{ --addr A}",
        "heroctl job get{ --addr A} -o yaml -- -web",
        "heroctl job status{ --addr A} status",
        "heroctl setting delete{ --addr A} 'it'\"'\"'s heroctl status'",
        "heroctl setting delete{ --addr A} $'a\\' heroctl status \\x0a'",
        "heroctl setting delete{ --addr A} 'a --addr b'",
        "heroctl setting delete{ --addr A} -- --config",
        "heroctl snapshot restore{ --addr A} --online --at 2027-01-01T00:00:00Z",
        "heroctl snapshot restore --online local@node-2/NAME",
        "{HEROCTL_CONFIG=/c }heroctl snapshot restore --latest",
        "{HEROCTL_CONFIG=/c }heroctl key kit FILE",
        "heroctl key confirm{ --addr A} KIT",
        "heroctl recover s3://bucket/prod/",
        "heroctl join HOST",
        "heroctl cluster join HOST:PORT",
        "heroctl server --config FILE",
        "systemctl start heroctl-server",
        "the node's log has it; see heroctl status{ --addr A} and the job's page",
        "Run heroctl backup doctor{ --addr A}. Or heroctl status --addr B",
        "run heroctl ui again, since heroctl has stopped",
    ],
)
def test_selection_is_added_where_it_is_valid(expected: str) -> None:
    bare = re.sub("{.*?}", "", expected)
    assert add_selection(bare, SELECTION) == re.sub("[{}]", "", expected)
    assert add_selection(bare, ClusterSelection()) == bare


@pytest.mark.parametrize("bare", ALERT_COMMANDS)
def test_alert_command_selects_the_cluster_or_says_where_it_runs(bare: str) -> None:
    words = shlex.split(add_selection(bare, SELECTION))
    if "--addr" not in words:
        assert describe_requirements(bare) or bare == "heroctl key generate FILE"
        return
    command: click.Command | None = heroctl
    while isinstance(command, click.Group):
        del words[0]
        command = command.get_command(click.Context(command), words[0])
    assert command is not None
    options, _, _ = command.make_parser(click.Context(command)).parse_args(words[1:])
    assert options["addr"] == "A"


@pytest.mark.parametrize(
    ("command", "expected"),
    [
        ("heroctl config share FILE", "server.yaml"),
        ("heroctl snapshot restore --online local@node-2/NAME", "machine of node-2"),
        ("heroctl snapshot restore-object FILE secret/NAME", "--key-file KIT"),
        ("heroctl snapshot restore-object --before 7 secret/db", ""),
        ("heroctl setting delete 'a heroctl key kit'", ""),
    ],
)
def test_requirements_are_described(command: str, expected: str) -> None:
    description = describe_requirements(command)
    assert expected in description if expected else not description


def test_selection_has_absolute_paths_and_no_token(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    variables = {"HEROCTL_TOKEN": "s3cret", "HEROCTL_TOKEN_FILE": "t", "HEROCTL_CACERT": "my ca"}
    assert select_addresses("https://a:1", variables) == ClusterSelection(
        "--addr https://a:1", "", f"HEROCTL_CACERT='{tmp_path}/my ca' HEROCTL_TOKEN=YOUR_TOKEN"
    )
    assert select_local_node(
        "unix:d/s", {**variables, "HEROCTL_DATA_DIR": "d"}
    ) == ClusterSelection(f"--addr unix:{tmp_path}/d/s", f"HEROCTL_DATA_DIR={tmp_path}/d")
    assert select_local_node("unix:/run/s", variables) == ClusterSelection()
    assert select_context("my shop").option == "--context 'my shop'"
