"""The command line itself: quick to start, one form for errors, documented exit codes."""

from __future__ import annotations

import importlib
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
from heroctl_core.base.files import lock_dir
from heroctl_core.base.formatting import format_size
from heroctl_core.raft.network.handshake import PROTOCOL
from heroctl_core.state.envelope import SCHEMA
from heroctl_core.version import __version__


def test_help_loads_click_and_the_standard_library_only() -> None:
    """`heroctl --help` answers at once because nothing heavy is loaded before it is needed."""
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
def test_every_command_of_the_table_exists_and_explains_itself(name: str) -> None:
    """The table of names and the modules agree, and every command and option has its help."""
    module, summary = main.COMMANDS[name]
    command = importlib.import_module(f"heroctl_cli.commands.{module}").command
    assert isinstance(command, click.Command) and command.name == name
    assert summary.endswith(".")
    for each in _with_all_below(command):
        assert each.help and each.help.endswith("."), each.name
        for parameter in each.params:
            if isinstance(parameter, click.Option):
                assert parameter.help and parameter.help.endswith("."), (name, parameter.opts)


@pytest.mark.parametrize(
    "words",
    [(), *((name,) for name in sorted(main.COMMANDS)), *(("acl", n) for n in ("policy", "token"))],
)
def test_no_line_of_a_list_of_commands_is_cut(
    cli: Callable[..., Any], words: tuple[str, ...], monkeypatch: pytest.MonkeyPatch
) -> None:
    """In a terminal of 80 columns the first sentence of each command fits."""
    monkeypatch.setenv("COLUMNS", "80")
    listed = cli(*words, "--help").out.partition("Commands:")[2]
    assert "..." not in listed


def _with_all_below(command: click.Command) -> list[click.Command]:
    below = command.commands.values() if isinstance(command, click.Group) else []
    return [command, *(found for each in below for found in _with_all_below(each))]


def test_the_exit_codes_are_those_of_the_documents() -> None:
    """One table: a class has one code, and the code is never given twice for another meaning."""
    expected = {
        "ConfigError": 2, "UsageError": 2, "Unreachable": 3, "ReadOnly": 4, "NoLeader": 4,
        "Damaged": 7, "Truncated": 7, "NotAnArchive": 7, "WrongKey": 8, "NoKey": 8,
        "RecoveryError": 9, "PartialCopy": 10, "DrillFailed": 11, "DrillNoVerdict": 12,
        "Busy": 13, "OutcomeUnknown": 15, "Interrupted": 130,
    }  # fmt: skip
    assert {name: getattr(errors, name).exit_code for name in expected} == expected
    rejected = {reason: code for reason, (code, _) in errors.REJECT_REASONS.items()}
    assert (rejected["denied"], rejected["not_found"], rejected["conflict"]) == (5, 6, 14)


def test_help_names_every_exit_code(cli: Callable[..., Any]) -> None:
    """Those of all errors, and 0 and 1; nothing else."""
    epilog = cli("--help").out.partition("Exit codes: ")[2]
    waiting, codes = [errors.HeroctlError], {0}
    while waiting:
        kind = waiting.pop()
        waiting += kind.__subclasses__()
        codes.add(getattr(kind, "exit_code", 1))
    codes |= {code for code, _ in errors.REJECT_REASONS.values()}
    assert {int(number) for number in re.findall(r"(\d+) [a-z]", epilog)} == codes


@pytest.mark.parametrize(
    ("words", "said"),
    [
        (["jobs"], "no such command 'jobs'"),
        ([], "error: a command is missing; allowed: acl, alert, "),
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
        (["status", "--token", "x"], "no such option '--token'"),
    ],
)
def test_a_wrong_command_line_is_a_usage_error(
    cli: Callable[..., Any], words: list[str], said: str
) -> None:
    """Exit code 2, one error line on stderr with a hint, nothing on stdout."""
    done = cli(*words)
    assert (done.code, done.out) == (2, "")
    assert said in done.err.lower() or said in done.err
    assert done.err.startswith("error: ") and "--help" in done.err


def test_errors_are_json_when_the_output_is(
    cli: Callable[..., Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    """Also usage errors, also by HEROCTL_OUTPUT; keys are stable."""
    for words in (["-o", "json"], ["--output=json"]):
        told = json.loads(cli("job", "get", *words).err)
        assert set(told) == {"type", "code", "reason", "message", "hint"}
        assert (told["type"], told["code"], told["reason"]) == ("error", 2, "usage")
    monkeypatch.setenv("HEROCTL_OUTPUT", "json")
    told = json.loads(cli("status").err)
    assert (told["code"], told["reason"]) == (3, "unreachable")
    monkeypatch.setenv("HEROCTL_OUTPUT", "xml")
    assert "allowed: table, json, yaml" in cli("version").err


def test_the_version_is_printed_in_every_form(
    cli: Callable[..., Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    """stdout has the result and nothing else; the first line is short, for scripts."""
    text = cli("version").out
    assert text.splitlines()[0] == f"heroctl {__version__}" and f"command schema  {SCHEMA}" in text
    facts = json.loads(cli("version", "-o", "json").out)
    assert (facts["version"], facts["protocol"]) == (__version__, PROTOCOL)
    assert facts["python"].startswith("3.") and facts["pysyncobj"].startswith("0.3.")
    assert f"\nversion: {__version__}\n" in "\n" + cli("version", "-o", "yaml").out
    assert cli("--version") == cli("version")
    monkeypatch.setenv("HEROCTL_OUTPUT", "json")
    assert json.loads(cli("--version").out) == facts


def test_no_node_is_exit_code_3_with_what_was_tried(
    cli: Callable[..., Any], tmp_path: Path
) -> None:
    """The message has every place, the hint how to start or name one."""
    done = cli("job", "list")
    assert (done.code, done.out) == (3, "")
    assert f"unix:{tmp_path}/no-node-here/heroctl.sock" in done.err and "--addr" in done.err
    done = cli("job", "list", "--addr", "127.0.0.1:1,localhost:1")
    assert done.code == 3 and "127.0.0.1:1" in done.err and "localhost:1" in done.err


def test_a_service_that_opened_no_socket_is_named_with_the_way_to_open_one(
    cli: Callable[..., Any], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Its node runs, so "start it" would lead nowhere."""
    monkeypatch.setenv("HEROCTL_DATA_DIR", str(tmp_path))
    with lock_dir(tmp_path):
        done = cli("status")
        assert done.code == 3 and f"(pid {os.getpid()}) runs the node" in done.err
        assert "ControlPlane.open(..., socket=True)" in done.err
    assert "start a node (heroctl server" in cli("status").err


@pytest.mark.parametrize("addr", ["10.0.0.1:7100", "example.org:7100", "127.0.0.1", "x"])
def test_an_address_that_is_none_or_not_safe_is_refused(cli: Callable[..., Any], addr: str) -> None:
    """A token must not cross a network without TLS."""
    done = cli("job", "list", "--addr", addr)
    assert done.code == 2 and ("needs TLS" in done.err or "is not a valid address" in done.err)


def test_a_reader_that_goes_away_is_no_error(tmp_path: Path) -> None:
    """`heroctl config show | head -1`, also under pipefail."""
    config = tmp_path / "server.yaml"
    config.write_text("# the defaults\n")
    environment = {**os.environ, "PYTHONPATH": os.pathsep.join(sys.path)}
    words = [sys.executable, "-m", "heroctl_cli", "config", "show", "--config", str(config)]
    first, second = os.pipe()
    os.close(first)  # nobody reads
    with os.fdopen(second, "wb") as out:
        done = subprocess.run(words, stdout=out, stderr=subprocess.PIPE, check=False,
                              env=environment)  # fmt: skip
    assert (done.stderr, done.returncode) == (b"", 0)


def test_a_closed_stdout_is_told_before_anything_is_done(tmp_path: Path) -> None:
    """`heroctl key generate FILE >&-`: one line, and no file."""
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
def test_sizes_are_decimal_with_one_decimal(count: int, text: str) -> None:
    """As in 4.2 MB; never 1000.0 of a smaller unit."""
    assert format_size(count) == text
