"""Command lines and nodes in processes of their own, which have loaded HeroCtl when they begin.

They are forked from a process that did so once; loading it takes longer than most commands.
"""

from __future__ import annotations

import ctypes
import multiprocessing
import os
import signal
import subprocess
import sys
import tempfile
from collections.abc import Mapping
from multiprocessing.context import ForkServerProcess
from pathlib import Path
from typing import Final

from heroctl_cli.cluster.local_cluster import LocalCluster, LocalNode
from heroctl_cli.main import COMMANDS, main
from heroctl_cli.terminal.launch import PR_SET_PDEATHSIG

_FORKED: Final = multiprocessing.get_context("forkserver")
_FORKED.set_forkserver_preload(
    [
        __name__,
        *(f"heroctl_cli.commands.{module}" for module, _ in COMMANDS.values()),
        # What a node loads when it starts.
        *("heroctl_core.alerts.alerts", "heroctl_core.node.hooks", "heroctl_core.node.opening"),
        "heroctl_core.server.http.api_server",
    ]
)


class ForkedCluster(LocalCluster):
    """Nodes that start with a tenth of the work; one with an environment of its own is begun as
    usual, since that may be for its interpreter."""

    def _spawn_process(self, node: LocalNode, arguments: list[str]) -> subprocess.Popen[bytes]:
        if node.env or node.command_prefix:
            return super()._spawn_process(node, arguments)
        here = (dict(os.environ), node.directory, node.log_file, node.log_file)
        process = _FORKED.Process(target=_command, args=(arguments, *here))
        process.start()
        return _ForkedNode(process)


class _ForkedNode(subprocess.Popen[bytes]):
    """The process of a node, whose parent is not this process."""

    _child_created = False  # so that nobody waits for it as for a child

    def __init__(self, process: ForkServerProcess) -> None:
        assert process.pid is not None
        self.args, self.pid, self._process = "heroctl", process.pid, process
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
    *words: object,
    env: Mapping[str, str] = os.environ,
    cwd: Path | None = None,
    timeout_s: float = 120.0,  # a busy machine may take as long
) -> subprocess.CompletedProcess[str]:
    """What `heroctl` does with these words, run to its end."""
    arguments = [str(word) for word in words]
    with tempfile.TemporaryDirectory() as folder:
        told = [Path(folder, name) for name in ("stdout", "stderr")]
        process = _FORKED.Process(
            target=_command, args=(arguments, dict(env), cwd or Path.cwd(), *told)
        )
        process.start()
        process.join(timeout_s)
        if process.exitcode is None:
            process.kill()
            process.join()
            raise subprocess.TimeoutExpired(arguments, timeout_s)
        texts = [path.read_text(encoding="utf-8") for path in told]
    return subprocess.CompletedProcess(arguments, process.exitcode, *texts)


def _command(
    arguments: list[str], env: dict[str, str], cwd: Path, stdout: Path, stderr: Path
) -> None:
    """Takes the place of a new interpreter: its environment, folder and standard streams."""
    os.setsid()
    ctypes.CDLL(None).prctl(PR_SET_PDEATHSIG, signal.SIGTERM)
    os.chdir(cwd)
    os.environ.clear()
    os.environ.update(env)
    new = os.O_CREAT | os.O_WRONLY | os.O_APPEND
    for number, (path, flags) in enumerate(((Path(os.devnull), 0), (stdout, new), (stderr, new))):
        os.dup2(os.open(path, flags, 0o644), number)
    sys.stdin = os.fdopen(0, closefd=False)
    sys.stdout, sys.stderr = (os.fdopen(number, "w", closefd=False) for number in (1, 2))
    main(arguments)
