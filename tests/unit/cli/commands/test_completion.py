"""Tests for shell completion and "did you mean" suggestions."""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from click.shell_completion import ShellComplete

from heroctl_cli.main import heroctl
from heroctl_core.state.permissions import ACTIONS
from tests.harness.in_memory.memory_node import ServedNode


@pytest.fixture
def tab(cli: Callable[..., Any], write: Callable[..., Path]) -> Callable[[str], list[str]]:
    """Return a function that lists what a real bash offers for Tab at the end of a line."""
    script = write("completion.bash", cli("completion", "bash").out)
    program = write("bin/heroctl", f'#!/bin/sh\nexec {sys.executable} -m heroctl_cli "$@"\n')
    program.chmod(0o755)
    path = os.pathsep.join([str(program.parent), os.environ["PATH"]])

    def press(line: str) -> list[str]:
        words = " ".join(f"'{word}'" for word in line.split(" "))
        ask = (
            f"source {script}; COMP_WORDS=({words}); COMP_CWORD=$((${{#COMP_WORDS[@]}} - 1))\n"
            "compopt() { :; }; _heroctl_completion heroctl; printf '%s\\n' \"${COMPREPLY[@]}\""
        )
        environment = {**os.environ, "PATH": path, "PYTHONPATH": os.pathsep.join(sys.path)}
        done = subprocess.run(
            ["bash", "--norc", "-c", ask],
            capture_output=True,
            text=True,
            check=True,
            env=environment,
        )
        assert done.stderr == ""
        return done.stdout.split()

    return press


@pytest.mark.process
def test_bash_completes_commands_options_and_names(
    served: ServedNode, tab: Callable[[str], list[str]], monkeypatch: pytest.MonkeyPatch
) -> None:
    """Names come from the cluster. Without one, completion silently offers none."""
    for name in ("web", "worker", "other"):
        served.node.jobs.put(name, {})
    served.node.acl.put_policy("watchers", [])
    assert tab("heroctl s") == ["secret", "server", "setting", "snapshot", "status"]
    assert tab("heroctl job get --ou") == ["--output"]
    assert tab("heroctl job get w") == ["web", "worker"]
    assert tab("heroctl acl policy edit ") == ["watchers"]
    served.node.metrics.append("cpu", [(served.node.replicator.time_ms(), 1.0)])
    assert tab("heroctl metrics get c") == tab("heroctl metrics graph ") == ["cpu"]
    assert tab("heroctl cluster remove m") == tab("heroctl cluster transfer-leader ") == ["memory"]
    assert tab("heroctl cluster remove x") == []
    assert tab("heroctl job delete --addr 127.0.0.1:1 w") == []
    monkeypatch.setenv("HEROCTL_DATA_DIR", "/nowhere")
    assert tab("heroctl job get w") == []


@pytest.mark.process
def test_options_before_the_command_are_completed(
    tab: Callable[[str], list[str]], write: Callable[..., Path], monkeypatch: pytest.MonkeyPatch
) -> None:
    file = write("heroctl/config.yaml", "contexts: {shop: {addr: a:1}, store: {addr: a:2}}")
    monkeypatch.setenv("XDG_CONFIG_HOME", str(file.parent.parent))
    assert tab("heroctl --con") == ["--context"]
    assert tab("heroctl --context s") == tab("heroctl job list --context s") == ["shop", "store"]
    assert tab("heroctl --context shop st") == ["status"]
    assert tab("heroctl -o ") == ["table", "json", "yaml"]
    assert tab("heroctl --addr s") == []


@pytest.mark.process
def test_acl_actions_are_completed(tab: Callable[[str], list[str]]) -> None:
    assert tab("heroctl acl can ci re") == ["read", "restore"]
    assert tab("heroctl acl can ci ") == sorted(ACTIONS - {"*"})


@pytest.mark.process
def test_names_with_shell_metacharacters_are_not_offered(
    served: ServedNode, tab: Callable[[str], list[str]]
) -> None:
    """Bash inserts a completion unquoted, so pressing Enter would execute it."""
    for name in (
        "web",
        "w;reboot",
        "w$(reboot)",
        "w`reboot`",
        "w>x",
        "w&",
        "w|sh",
        "w x",
        "w*",
        "wéb",
    ):
        served.node.jobs.put(name, {})
    assert tab("heroctl job get w") == ["web", "wéb"]


def test_archive_arguments_complete_as_files() -> None:
    """Click does not query the file system by itself, and bash has no fallback."""
    for command in ("save", "inspect", "verify", "diff", "restore", "restore-object", "rewrap"):
        found = ShellComplete(heroctl, {}, "heroctl", "").get_completions(["snapshot", command], "")
        assert [item.type for item in found] == ["file"], command


@pytest.mark.parametrize(("shell", "word"), [("zsh", "#compdef heroctl"), ("fish", "complete ")])
def test_zsh_and_fish_have_completion_scripts(
    cli: Callable[..., Any], shell: str, word: str
) -> None:
    assert word in cli("completion", shell).out
    assert cli("completion", "tcsh").code == 2


@pytest.mark.parametrize(
    ("words", "expected"),
    [
        (["jbo"], "Did you mean 'job'?"),
        (["job", "get", "wbe"], "hint: did you mean web?"),
        (["job", "delete", "wbe", "--yes"], "hint: did you mean web?"),
        (["job", "get", "web", "--contxt", "x"], "--context"),
        (["cluster", "transfer-leader", "memroy"], "hint: did you mean memory?"),
        (["acl", "can", "tset", "read", "job/web"], "hint: did you mean test?"),
    ],
)
def test_typo_gets_a_suggestion(
    served: ServedNode, cli: Callable[..., Any], words: list[str], expected: str
) -> None:
    served.node.jobs.put("web", {})
    served.token()
    done = cli(*words)
    assert done.code in (2, 6) and expected in done.err, done.err


def test_removal_does_not_guess_a_member(served: ServedNode, cli: Callable[..., Any]) -> None:
    done = cli("cluster", "remove", "memroy", "--yes")
    assert (done.code, done.err) == (6, "error: memroy is no member\n")


def test_permission_error_names_the_callers_policies(
    served: ServedNode, cli: Callable[..., Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    served.node.secrets.put("web", "x")
    token = served.token({"resource": "job", "name": "*", "actions": ["read"]})
    monkeypatch.setenv("HEROCTL_TOKEN", token)
    done = cli("secret", "get", "web", "--addr", served.address)
    assert done.code == 5
    assert "test may not read secret web\nhint: policies of test: test" in done.err
