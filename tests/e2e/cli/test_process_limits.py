"""A real server whose stderr is not read, and whose file descriptors run out."""

from __future__ import annotations

import fcntl
import os
import resource
import shutil
import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

from heroctl_cli.cluster.connection import connect_to_first_reachable
from heroctl_core import Client
from heroctl_core.base.local_ports import find_free_ports
from heroctl_core.client import local_socket
from heroctl_core.crypto.keys import generate_key_file
from heroctl_core.errors import RecoveryError, Unreachable
from tests.harness.polling import wait

TIMEOUT_S = 60


@dataclass(frozen=True)
class Server:
    process: subprocess.Popen[bytes]
    operator: Client
    api_port: int
    raft_port: int

    def read_warnings(self) -> str:
        return "\n".join(self.operator.get("/v1/status").body["warnings"])


@contextmanager
def run_server(directory: Path, stderr: int) -> Iterator[Server]:
    api_port, raft_port = find_free_ports(2)
    generate_key_file(directory / "key")
    config = directory / "server.yaml"
    config.write_text(
        f"cluster: {{name: test}}\nnode: {{name: n1, data_dir: {directory}/data}}\n"
        f'raft: {{listen: "127.0.0.1:{raft_port}"}}\napi: {{listen: "127.0.0.1:{api_port}"}}\n'
        f"backup: {{encryption_key_file: {directory}/key}}\n"
    )
    command = [sys.executable, "-m", "heroctl_cli", "server", "--bootstrap", "--config", config]
    process = subprocess.Popen(command, stdout=stderr, stderr=stderr)

    def connect() -> Client | None:
        with suppress(Unreachable, ConnectionRefusedError):
            socket.create_connection(("127.0.0.1", api_port)).close()
            return connect_to_first_reachable([f"unix:{directory}/data/heroctl.sock"])
        return None

    try:
        with wait(connect) as operator:
            wait(lambda: operator.get("/v1/status").body["is_ready"])
            yield Server(process, operator, api_port, raft_port)
    finally:
        process.kill()
        process.wait()


@contextmanager
def open_full_pipe() -> Iterator[int]:
    """Yield the writing end of a pipe that is full and is never read."""
    read_fd, write_fd = os.pipe()
    try:
        os.write(write_fd, bytes(fcntl.fcntl(write_fd, fcntl.F_GETPIPE_SZ)))
        yield write_fd
    finally:
        os.close(read_fd)
        os.close(write_fd)


def test_a_server_with_blocked_output_serves_and_obeys_sigterm(tmp_path: Path) -> None:
    with open_full_pipe() as pipe, run_server(tmp_path, pipe) as server:
        server.operator.request("PUT", "/v1/settings/a", body={"value": 1})
        assert server.operator.get("/v1/settings/a").body["value"] == 1
        server.process.terminate()
        assert server.process.wait(TIMEOUT_S) == 0


def test_a_server_with_blocked_output_exits_after_a_fault(tmp_path: Path) -> None:
    with open_full_pipe() as pipe, run_server(tmp_path, pipe) as server:
        shutil.move(tmp_path / "data", tmp_path / "moved")
        assert server.process.wait(TIMEOUT_S) == RecoveryError.exit_code


def test_listeners_stay_quiet_at_the_open_file_limit(tmp_path: Path) -> None:
    log_path = tmp_path / "log"
    with log_path.open("wb") as log, run_server(tmp_path, log.fileno()) as server:
        resource.prlimit(server.process.pid, resource.RLIMIT_NOFILE, (96, 96))
        with ExitStack() as held:
            for _ in range(120):
                held.enter_context(socket.create_connection(("127.0.0.1", server.api_port)))
            wait(lambda: "the API listener cannot accept" in server.read_warnings(), TIMEOUT_S)
            # Network clients have left descriptors for the operator and for the node's files.
            with connect_to_first_reachable([f"unix:{tmp_path}/data/heroctl.sock"]) as second:
                second.request("PUT", "/v1/settings/a", body={"value": 1})

            resource.prlimit(server.process.pid, resource.RLIMIT_NOFILE, (8, 96))
            held.enter_context(local_socket.connect(tmp_path / "data/heroctl.sock", TIMEOUT_S))
            wait(lambda: "unix socket cannot accept" in log_path.read_text(), TIMEOUT_S)
            held.enter_context(socket.create_connection(("127.0.0.1", server.raft_port)))
            wait(lambda: "the Raft listener cannot accept" in log_path.read_text(), TIMEOUT_S)
        resource.prlimit(server.process.pid, resource.RLIMIT_NOFILE, (96, 96))
        text = log_path.read_text()
        assert text.count("cannot accept connections") == 3
        assert "out of system resource" not in text

        wait(lambda: is_live(server.api_port), TIMEOUT_S)


def is_live(port: int) -> bool:
    with suppress(OSError), socket.create_connection(("127.0.0.1", port), TIMEOUT_S) as connection:
        connection.sendall(b"GET /livez HTTP/1.1\r\nHost: node\r\n\r\n")
        return connection.recv(100).startswith(b"HTTP/1.1 200")
    return False
