"""Tests for progress output: a bar on a terminal, JSON on request, and otherwise nothing."""

from __future__ import annotations

import json
import os
import pty
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from heroctl_cli.terminal import progress
from tests.harness.in_memory.memory_node import ServedNode


def run_on_terminal(*words: object) -> str:
    """Run `heroctl ARGS...` with stderr on a pseudo-terminal and return what it shows."""
    ours, theirs = pty.openpty()
    command = [sys.executable, "-m", "heroctl_cli", *map(str, words)]
    environment = {**os.environ, "TERM": "xterm"}
    done = subprocess.run(
        command, stdout=subprocess.PIPE, stderr=theirs, env=environment, check=True, text=True
    )
    os.close(theirs)
    assert "\x1b" not in done.stdout
    shown = b""
    try:
        while chunk := os.read(ours, 65_536):
            shown += chunk
    except OSError:  # Reading a closed terminal raises OSError.
        pass
    os.close(ours)
    return shown.decode()


@pytest.mark.process
def test_progress_bar_is_shown_and_then_erased(served: ServedNode, tmp_path: Path) -> None:
    shown = run_on_terminal("snapshot", "save", tmp_path / "s")
    assert "save  [####" in shown and "100%" in shown
    assert shown.endswith("\r\x1b[K")
    assert run_on_terminal("snapshot", "save", tmp_path / "t", "-o", "json") == ""


def test_json_progress_is_printed_only_on_request(
    cli: Callable[..., Any], served: ServedNode, tmp_path: Path
) -> None:
    done = cli("snapshot", "save", tmp_path / "s", "--progress", "json")
    lines = [json.loads(line) for line in done.err.splitlines()]
    assert {(line["type"], line["what"]) for line in lines} == {("progress", "save")}
    size = (tmp_path / "s").stat().st_size
    assert lines[-1]["done_bytes"] == lines[-1]["total_bytes"] == size
    assert cli("snapshot", "save", tmp_path / "t").err == ""


@pytest.mark.parametrize(
    ("done", "total", "line"),
    [
        (0, 100, "get ..."),
        (50, None, "get  50.0 B"),
        (1_000_000, 4_000_000, "get  [######------------------]   25%  1.0 MB of 4.0 MB"),
        (9, 4, "get  [########################]  100%  9.0 B of 4.0 B"),
    ],
)
def test_progress_line_handles_unknown_and_wrong_totals(
    done: int, total: int | None, line: str
) -> None:
    bar = progress.ProgressCounter("get", total, None)
    bar(done)
    assert progress.format_progress_line(bar).startswith(line)
