"""Run CLI commands and nodes in processes that have already imported HeroCtl.

The processes come from a fork server, because importing HeroCtl takes longer than most commands.
"""

from __future__ import annotations

import ctypes
import multiprocessing
import os
import signal
import subprocess
import sys
import tempfile
from collections.abc import Callable, Mapping
from multiprocessing.context import ForkServerProcess
from pathlib import Path
from typing import Final

from heroctl_cli.local.cluster import LocalCluster, LocalNode
from heroctl_cli.main import main
from heroctl_cli.terminal.launch import PR_SET_PDEATHSIG

_FORK_SERVER: Final = multiprocessing.get_context("forkserver")
_FORK_SERVER.set_forkserver_preload(["tests.harness.fork_preload"])


class ForkedCluster(LocalCluster):
    """A cluster whose nodes are forked, which takes a tenth of the work of a normal start.

    A node with its own environment is started normally, because the variables may be meant for its
    interpreter.
    """

    def _spawn_process(self, node: LocalNode, arguments: list[str]) -> subprocess.Popen[bytes]:
        if node.env or node.command_prefix:
            return super()._spawn_process(node, arguments)
        return start_command(arguments, os.environ, node.directory, node.log_file)


def start_command(
    arguments: list[str],
    env: Mapping[str, str],
    cwd: Path,
    log_file: Path,
    prepare: Callable[[], None] | None = None,
) -> subprocess.Popen[bytes]:
    """Start `heroctl` in the background. The new process first calls `prepare`."""
    process = _FORK_SERVER.Process(
        target=_run_cli_in_child, args=(arguments, dict(env), cwd, log_file, log_file, prepare)
    )
    process.start()
    return _ForkedNode(process)


class _ForkedNode(subprocess.Popen[bytes]):
    """A handle for a node process that is a child of the fork server."""

    _child_created = False  # Keeps Popen from waiting for it as a child process.

    def __init__(self, process: ForkServerProcess) -> None:
        assert process.pid is not None
        self.args = "heroctl"
        self.pid = process.pid
        self._process = process
        self.returncode: int | None = None

    def poll(self) -> int | None:
        self.returncode = self._process.exitcode
        return self.returncode

    def wait(self, timeout: float | None = None) -> int:
        self._process.join(timeout)
        if (code := self.poll()) is None:
            raise subprocess.TimeoutExpired(self.args, timeout or 0.0)
        return code


def run_command(
    *argv: object,
    env: Mapping[str, str] = os.environ,
    cwd: Path | None = None,
    timeout_s: float = 120.0,  # A heavily loaded machine may need this long.
    prepare: Callable[[], None] | None = None,
) -> subprocess.CompletedProcess[str]:
    """Run `heroctl` and wait for it to exit. The new process first calls `prepare`."""
    arguments = [str(word) for word in argv]
    with tempfile.TemporaryDirectory() as directory:
        output_files = [Path(directory, name) for name in ("stdout", "stderr")]
        process = _FORK_SERVER.Process(
            target=_run_cli_in_child,
            args=(arguments, dict(env), cwd or Path.cwd(), *output_files, prepare),
        )
        process.start()
        process.join(timeout_s)
        if process.exitcode is None:
            process.kill()
            process.join()
            raise subprocess.TimeoutExpired(arguments, timeout_s)
        texts = [path.read_text(encoding="utf-8") for path in output_files]
    return subprocess.CompletedProcess(arguments, process.exitcode, *texts)


def _run_cli_in_child(
    arguments: list[str],
    env: dict[str, str],
    cwd: Path,
    stdout: Path,
    stderr: Path,
    prepare: Callable[[], None] | None,
) -> None:
    """Set up the environment, directory and standard streams, then run the CLI."""
    os.setsid()
    ctypes.CDLL(None).prctl(PR_SET_PDEATHSIG, signal.SIGTERM)
    os.chdir(cwd)
    os.environ.clear()
    os.environ.update(env)
    append_flags = os.O_CREAT | os.O_WRONLY | os.O_APPEND
    for number, (path, flags) in enumerate(
        ((Path(os.devnull), 0), (stdout, append_flags), (stderr, append_flags))
    ):
        os.dup2(os.open(path, flags, 0o644), number)
    sys.stdin = os.fdopen(0, closefd=False)
    sys.stdout, sys.stderr = (os.fdopen(number, "w", closefd=False) for number in (1, 2))
    if prepare is not None:
        prepare()
    main(arguments)
