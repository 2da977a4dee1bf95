"""Fixtures that run the CLI in process against an in-memory node."""

from __future__ import annotations

import io
import logging
import os
import signal
import sys
from base64 import b64encode
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

from heroctl_cli.documents import checks
from heroctl_cli.main import run
from tests.harness.cli.results import Cli, CommandResult
from tests.harness.in_memory.memory_node import ServedNode, serve
from tests.harness.simulation.agents import SimulatedFleet, open_fleet


@pytest.fixture(autouse=True)
def no_environment(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    """Keep the developer's HEROCTL_* variables and cache directory out of the tests."""
    for name in [name for name in os.environ if name.startswith("HEROCTL_")]:
        monkeypatch.delenv(name)
    monkeypatch.setenv("HEROCTL_DATA_DIR", str(tmp_path / "no-node-here"))
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / ".cache"))


@contextmanager
def restore_process_settings() -> Iterator[None]:
    """Undo the logging and signal setup of a service such as `heroctl agent` after it ends."""
    signals = {n: signal.getsignal(n) for n in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)}
    root = logging.getLogger()
    ours = logging.getLogger("heroctl")
    handlers = root.handlers.copy()
    root_level = root.level
    our_level = ours.level
    try:
        yield
    finally:
        root.handlers[:] = handlers
        root.setLevel(root_level)
        ours.setLevel(our_level)
        for number, handler in signals.items():
            if signal.getsignal(number) is not handler:  # Only the main thread may set one.
                signal.signal(number, handler)


@pytest.fixture
def cli(capfd: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch) -> Cli:
    """Return a function that runs `heroctl ARGS...` with `stdin` as its non-terminal input."""

    def call(*words: object, stdin: str | bytes = "") -> CommandResult:
        content = stdin.encode() if isinstance(stdin, str) else stdin
        monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO(content), "utf-8"))
        capfd.readouterr()
        with restore_process_settings():
            code = run([str(word) for word in words])
        captured = capfd.readouterr()
        return CommandResult(code, captured.out, captured.err)

    return call


@pytest.fixture
def served(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[ServedNode]:
    """Serve a node that the CLI finds through its socket."""
    folder = tmp_path / "node"
    folder.mkdir()
    with serve(folder) as node:
        monkeypatch.setenv("HEROCTL_DATA_DIR", str(folder))
        yield node


@pytest.fixture
def fleet(
    node_kind: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> Iterator[SimulatedFleet]:
    """Serve a node with simulated agents, which the CLI finds through its socket."""
    with open_fleet(node_kind, tmp_path) as fleet:
        monkeypatch.setenv("HEROCTL_DATA_DIR", str(tmp_path / "node"))
        yield fleet


@pytest.fixture
def late(monkeypatch: pytest.MonkeyPatch) -> Callable[[Callable[[], object]], None]:
    """Return a function that schedules an action between a command's validation and first write."""
    check = checks.validate_steps

    def use(action: Callable[[], object]) -> None:
        def check_then_interfere(*given: Any) -> None:
            check(*given)
            action()

        monkeypatch.setattr(checks, "validate_steps", check_then_interfere)

    return use


@pytest.fixture
def write(tmp_path: Path) -> Callable[[str, Any], Path]:
    """Return a function that writes a file under the test's directory."""

    def file(name: str, text: str) -> Path:
        path = tmp_path / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text, encoding="utf-8")
        return path

    return file


@pytest.fixture
def key_file(tmp_path: Path) -> Path:
    """Write the served node's backup key to a file."""
    path = tmp_path / "backup.key"
    path.write_bytes(b64encode(bytes(range(32))) + b"\n")
    path.chmod(0o600)
    return path
