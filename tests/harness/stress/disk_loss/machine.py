"""A machine that starts a sole node with `recover` on an empty disk, and is then destroyed."""

from __future__ import annotations

import json
import os
import shutil
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from enum import StrEnum
from pathlib import Path

import yaml

from heroctl_core import generate_key_file
from heroctl_core.base.local_ports import find_free_ports
from tests.harness.cli.subprocesses import make_environment
from tests.harness.servers.s3_server import S3Server
from tests.harness.soak.processes import ProcessTree

from . import service
from .short_waits import write_startup_module


class Host(StrEnum):
    """What runs the node."""

    EMBEDDED = "embedded"
    CONNECT = "connect"
    SERVER = "server"


class Machine:
    """The key, the configuration and the log, which outlive each start, and the disk."""

    def __init__(self, directory: Path, host: Host, bucket: S3Server, *, writes_wait: bool) -> None:
        directory.mkdir()
        self.host = host
        self.log_file = directory / "node.log"
        self._directory = directory
        self._disk = directory / "disk"
        self.socket_path = self._disk / "heroctl.sock"
        self._key_file = directory / "cluster.key"
        self._backup = {
            "storage": [yaml.safe_load(bucket.format_yaml_entry(prefix=f"{host}/"))],
            "continuous": {} if writes_wait else {"writes_wait": False},
        }
        self._ports = find_free_ports(2)
        self._process: subprocess.Popen[bytes] | None = None
        generate_key_file(self._key_file)
        write_startup_module(directory)

    @property
    def exit_code(self) -> int | None:
        """The exit code of the latest start, or None while it runs."""
        assert self._process is not None
        return self._process.poll()

    @contextmanager
    def run(self, channels: Sequence[socket.socket]) -> Iterator[None]:
        """Start the node, and kill it after the block. A service takes over `channels`."""
        descriptors = [channel.fileno() for channel in channels]
        environment = make_environment(AWS_EC2_METADATA_DISABLED="true")
        environment["PYTHONPATH"] = f"{self._directory}{os.pathsep}{environment['PYTHONPATH']}"
        with self.log_file.open("ab") as log:
            self._process = subprocess.Popen(
                [sys.executable, "-P", "-m", *self._prepare_command(descriptors)],
                env=environment,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                pass_fds=descriptors,
            )
        for channel in channels:
            channel.close()
        try:
            yield
        finally:
            _kill_with_descendants(self._process)

    def discard_disk(self) -> None:
        """Delete the data directory. Only the log of the node behind `connect` is kept."""
        with suppress(FileNotFoundError):
            self.append_to_log((self._disk / "workers" / "node.log").read_text())
        with suppress(FileNotFoundError):
            shutil.rmtree(self._disk)

    def append_to_log(self, text: str) -> None:
        with self.log_file.open("a") as log:
            log.write(text)

    def _prepare_command(self, descriptors: Sequence[int]) -> list[str]:
        if self.host is Host.SERVER:
            return ["heroctl_cli", "server", "--bootstrap", f"--config={self._write_config()}"]
        arguments = {
            "data_dir": str(self._disk),
            "key_file": str(self._key_file),
            "backup": self._backup,
            "recover": True,
        }
        return [service.__name__, self.host, json.dumps(arguments), *map(str, descriptors)]

    def _write_config(self) -> Path:
        raft_port, api_port = self._ports
        config = {
            "cluster": {"recover": True},
            "node": {"name": "node-1", "data_dir": str(self._disk)},
            "raft": {"listen": f"127.0.0.1:{raft_port}"},
            "api": {"listen": f"127.0.0.1:{api_port}"},
            "backup": self._backup | {"enabled": True, "encryption_key_file": str(self._key_file)},
        }
        path = self._directory / "server.yaml"
        path.touch(mode=0o600)
        path.write_text(yaml.safe_dump(config))
        return path


def _kill_with_descendants(process: subprocess.Popen[bytes]) -> None:
    """Send SIGKILL to a process and all its descendants.

    The node behind `connect` dies first, so that its service can still report its last answers.
    The service is then stopped, or it could start another node before it is killed.
    """
    if process.poll() is None:
        _kill_descendants(process.pid)
        process.send_signal(signal.SIGSTOP)
        _kill_descendants(process.pid)
        process.kill()
        process.wait()


def _kill_descendants(root_pid: int) -> None:
    killed = {root_pid}
    while remaining := ProcessTree(root_pid).list_pids() - killed:
        for pid in remaining:
            with suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
        killed |= remaining
