"""CLI startup, help, error format and exit codes."""

from __future__ import annotations

import json
import os
import re
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

import click
import pytest

from heroctl_cli import main
from heroctl_core import errors
from heroctl_core.base.files.directory_locks import lock_dir
from heroctl_core.base.formatting import format_size
from heroctl_core.raft.network.handshake import PROTOCOL
from heroctl_core.state.envelope import SCHEMA
from heroctl_core.version import __version__


@pytest.mark.process
def test_help_imports_only_click_and_the_standard_library() -> None:
    code = (
        "import sys, json\n"
        "from heroctl_cli.main import run\n"
        "assert run(['--help']) == 0\n"
        "print(json.dumps(sorted(sys.modules)), file=sys.stderr)"
    )
    environment = {**os.environ, "PYTHONPATH": os.pathsep.join(sys.path)}
    done = subprocess.run(
        [sys.executable, "-c", code], capture_output=True, text=True, check=True, env=environment
    )
    loaded = {name.split(".")[0] for name in json.loads(done.stderr.splitlines()[-1])}
    foreign = {name for name in loaded - sys.stdlib_module_names if not name.startswith("_")}
    assert foreign <= {"click", "heroctl_cli", "heroctl_core", "sitecustomize", "usercustomize"}
    assert {"ssl", "asyncio", "http"} & loaded == set()
    for name in main.COMMANDS:
        assert f"  {name} " in done.stdout


@pytest.mark.parametrize("name", sorted(main.COMMANDS))
def test_every_command_exists_and_has_help(name: str) -> None:
    _, summary = main.COMMANDS[name]
    command = main.heroctl.get_command(click.Context(main.heroctl), name)
    assert isinstance(command, click.Command) and command.name == name
    assert summary.endswith(".")
    for each in _walk_commands(command):
        assert each.help and each.help.endswith("."), each.name
        for parameter in each.params:
            if isinstance(parameter, click.Option):
                assert parameter.help and parameter.help.endswith("."), (name, parameter.opts)


@pytest.mark.parametrize(
    "words",
    [(), *((name,) for name in sorted(main.COMMANDS)), *(("acl", n) for n in ("policy", "token"))],
)
def test_command_summaries_fit_80_columns(
    cli: Callable[..., Any], words: tuple[str, ...], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("COLUMNS", "80")
    listed = cli(*words, "--help").out.partition("Show this message and exit.")[2]
    assert "..." not in listed


def _walk_commands(command: click.Command) -> list[click.Command]:
    below = command.commands.values() if isinstance(command, click.Group) else []
    return [command, *(found for each in below for found in _walk_commands(each))]


def test_exit_codes_match_the_documented_values() -> None:
    expected = {
        "ConfigError": 2, "UsageError": 2, "Unreachable": 3, "ReadOnly": 4, "NoLeader": 4,
        "Damaged": 7, "Truncated": 7, "NotAnArchive": 7, "WrongKey": 8, "NoKey": 8,
        "RecoveryError": 9, "PartialCopy": 10, "DrillFailed": 11, "DrillNoVerdict": 12,
        "Busy": 13, "OutcomeUnknown": 15, "Interrupted": 130,
    }  # fmt: skip
    assert {name: getattr(errors, name).exit_code for name in expected} == expected
    rejected = {reason: code for reason, (code, _) in errors.REJECT_REASONS.items()}
    assert (rejected["denied"], rejected["not_found"], rejected["conflict"]) == (5, 6, 14)


def test_help_explains_exit_code_10_of_backup_status(cli: Callable[..., Any]) -> None:
    assert "too few copies" in cli("--help").out
    text = " ".join(cli("backup", "status", "--help").out.split())
    assert "single destination" in text
    assert "code 1 if backups are off, on hold, overdue or failing" in text


def test_help_lists_every_exit_code(cli: Callable[..., Any]) -> None:
    epilog = cli("--help").out.partition("Exit codes: ")[2]
    waiting = [errors.HeroctlError]
    codes = {0}
    while waiting:
        kind = waiting.pop()
        waiting += kind.__subclasses__()
        codes.add(getattr(kind, "exit_code", 1))
    codes |= {code for code, _ in errors.REJECT_REASONS.values()}
    assert {int(number) for number in re.findall(r"(\d+) [a-z]", epilog)} == codes


@pytest.mark.parametrize(
    ("words", "expected"),
    [
        (["jobs"], "no such command 'jobs'"),
        ([], "error: a command is missing; allowed: acl, agent, alert, "),
        (
            ["acl", "policy"],
            "error: a command is missing; allowed: delete, edit, get, list, put, watch\nhint",
        ),
        (["job", "get"], "NAME is missing\nhint: heroctl job get NAME; see: "),
        (["job", "put", "a.yaml"], "--file is missing\nhint: heroctl job put -f FILE; see: "),
        (["version", "-o", "xml"], "--output is 'xml'; allowed: table, json, yaml\n"),
        (["completion", "tcsh"], "SHELL is 'tcsh'; allowed: bash, zsh, fish\n"),
        (["audit", "tail", "-n", "x"], "--records is 'x'; allowed: a whole number from 1 to 10000"),
        (["audit", "tail", "-n", "0"], "--records is 0; allowed: a whole number from 1 to 10000"),
        (["job", "put", "-f", "a", "--expect", "x"], "--expect is 'x'; allowed: a whole number"),
        (["job", "list", "web"], "web: unexpected extra argument\n"),
        (["status", "--token", "x"], "no such option"),
    ],
)
def test_invalid_command_line_is_a_usage_error(
    cli: Callable[..., Any], words: list[str], expected: str
) -> None:
    done = cli(*words)
    assert (done.code, done.out) == (2, "")
    assert expected in done.err.lower() or expected in done.err
    assert done.err.startswith("error: ") and "--help" in done.err


def test_errors_are_json_with_json_output(
    cli: Callable[..., Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    for words in (["-o", "json"], ["--output=json"]):
        result = json.loads(cli("job", "get", *words).err)
        assert set(result) == {"type", "code", "reason", "message", "hint"}
        assert (result["type"], result["code"], result["reason"]) == ("error", 2, "usage")
    monkeypatch.setenv("HEROCTL_OUTPUT", "json")
    result = json.loads(cli("status").err)
    assert (result["code"], result["reason"]) == (3, "unreachable")
    monkeypatch.setenv("HEROCTL_OUTPUT", "xml")
    assert "allowed: table, json, yaml" in cli("version").err


def test_version_is_printed_in_every_format(
    cli: Callable[..., Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    text = cli("version").out
    assert text.splitlines()[0] == f"heroctl {__version__}" and f"command schema  {SCHEMA}" in text
    facts = json.loads(cli("version", "-o", "json").out)
    assert (facts["version"], facts["protocol"]) == (__version__, PROTOCOL)
    assert facts["python"].startswith("3.") and facts["pysyncobj"].startswith("0.3.")
    assert f"\nversion: {__version__}\n" in "\n" + cli("version", "-o", "yaml").out
    assert cli("--version") == cli("version")
    monkeypatch.setenv("HEROCTL_OUTPUT", "json")
    assert json.loads(cli("--version").out) == facts


def test_unreachable_node_exits_3_and_lists_the_addresses(
    cli: Callable[..., Any], tmp_path: Path
) -> None:
    done = cli("job", "list")
    assert (done.code, done.out) == (3, "")
    assert f"unix:{tmp_path}/no-node-here/heroctl.sock" in done.err and "--addr" in done.err
    done = cli("job", "list", "--addr", "127.0.0.1:1,localhost:1")
    assert done.code == 3 and "127.0.0.1:1" in done.err and "localhost:1" in done.err


def test_embedded_node_without_a_socket_gets_a_specific_hint(
    cli: Callable[..., Any], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The node is running, so advice to start it would not help."""
    monkeypatch.setenv("HEROCTL_DATA_DIR", str(tmp_path))
    with lock_dir(tmp_path):
        done = cli("status")
        assert done.code == 3 and f"(pid {os.getpid()}) runs the node" in done.err
        assert "ControlPlane.open(..., socket=True)" in done.err
        assert "if it is starting or stopping, try again" in done.err
    assert "start a node (heroctl server" in cli("status").err


@pytest.mark.parametrize("addr", ["10.0.0.1:7100", "example.org:7100", "127.0.0.1", "x"])
def test_invalid_or_insecure_address_is_rejected(cli: Callable[..., Any], addr: str) -> None:
    """A token must not cross a network without TLS."""
    done = cli("job", "list", "--addr", addr)
    assert done.code == 2 and ("needs TLS" in done.err or "is not a valid address" in done.err)


@pytest.mark.process
def test_closed_pipe_is_not_an_error(tmp_path: Path) -> None:
    config = tmp_path / "server.yaml"
    config.write_text("# the defaults\n")
    environment = {**os.environ, "PYTHONPATH": os.pathsep.join(sys.path)}
    words = [sys.executable, "-m", "heroctl_cli", "config", "show", "--config", str(config)]
    first, second = os.pipe()
    os.close(first)  # The pipe has no reader.
    with os.fdopen(second, "wb") as out:
        done = subprocess.run(words, stdout=out, stderr=subprocess.PIPE, check=False,
                              env=environment)  # fmt: skip
    assert (done.stderr, done.returncode) == (b"", 0)


@pytest.mark.process
def test_closed_stdout_is_reported_before_any_action(tmp_path: Path) -> None:
    key = tmp_path / "key"
    environment = {**os.environ, "PYTHONPATH": os.pathsep.join(sys.path)}
    line = f"exec {sys.executable} -m heroctl_cli key generate {key} >&-"
    done = subprocess.run(["sh", "-c", line], stderr=subprocess.PIPE, text=True, check=False,
                          env=environment)  # fmt: skip
    assert done.stderr == "error: stdout is closed\nhint: redirect it to a file or to /dev/null\n"
    assert done.returncode == 2 and not key.exists()


@pytest.mark.parametrize(
    ("count", "text"),
    [
        (0, "0.0 B"), (999, "999.0 B"), (1000, "1.0 kB"), (999_949, "999.9 kB"),
        (999_950, "1.0 MB"), (4_200_000, "4.2 MB"), (999_949_999, "999.9 MB"),
        (999_950_000, "1.0 GB"), (4_249_000_000_000, "4249.0 GB"),
    ],
)  # fmt: skip
def test_sizes_use_decimal_units_with_one_decimal_place(count: int, text: str) -> None:
    assert format_size(count) == text
