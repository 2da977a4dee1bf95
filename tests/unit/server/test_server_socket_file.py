"""The server creates its socket file again after a deletion, and never touches another's."""

from __future__ import annotations

import stat
from pathlib import Path

import pytest

from heroctl_core.client import local_socket
from heroctl_core.server.http import api_server
from heroctl_core.server.http.api_server import ApiServer
from tests.harness.in_memory.memory_node import MemoryNode
from tests.harness.polling import DEADLINE_S, wait


def is_serving(path: Path) -> bool:
    try:
        with local_socket.connect(path, DEADLINE_S) as connection:
            connection.sendall(b"GET /v1/jobs HTTP/1.1\r\nHost: localhost\r\n\r\n")
            return connection.recv(12) == b"HTTP/1.1 200"
    except (FileNotFoundError, ConnectionRefusedError):
        return False


def test_deleted_socket_is_created_again(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(api_server, "_SOCKET_CHECK_S", 0.005)
    path = tmp_path / "run" / "heroctl.sock"
    path.parent.mkdir()
    with ApiServer(MemoryNode(tmp_path), socket_path=path):
        path.unlink()
        wait(lambda: is_serving(path))
        assert stat.S_IMODE(path.stat().st_mode) == 0o600
        path.parent.rename(tmp_path / "gone")
        wait(lambda: "cannot be created again yet" in caplog.text)
        path.parent.mkdir()
        wait(lambda: is_serving(path))
    assert not path.exists()


def test_socket_of_another_listener_is_left_alone(tmp_path: Path) -> None:
    path = tmp_path / "heroctl.sock"
    other = tmp_path / "other.sock"
    with local_socket.listen(other):
        with ApiServer(MemoryNode(tmp_path), socket_path=path):
            other.rename(path)
        local_socket.connect(path, DEADLINE_S).close()
