"""Unix socket listeners: permissions, long paths and stale socket files."""

from __future__ import annotations

import os
import stat
from pathlib import Path

import pytest

from heroctl_core.base import portable
from heroctl_core.client import local_socket
from heroctl_core.errors import Busy, FileFault


def test_listener_is_private_and_reports_the_peer_uid(tmp_path: Path) -> None:
    """The mode is 600 regardless of the umask."""
    path = tmp_path / "a.sock"
    old = os.umask(0)
    try:
        listener = local_socket.listen(path)
    finally:
        os.umask(old)
    with listener, local_socket.connect(path, 1.0):
        assert stat.S_IMODE(path.stat().st_mode) == 0o600
        accepted, _ = listener.accept()
        with accepted:
            assert portable.get_peer_uid(accepted) == os.getuid()


def test_path_longer_than_the_kernel_limit_works(tmp_path: Path) -> None:
    """The kernel limits a socket address to 107 bytes."""
    directory = tmp_path / ("x" * 120)
    directory.mkdir()
    path = directory / "a.sock"
    with local_socket.listen(path) as listener, local_socket.connect(path, 1.0) as client:
        accepted, _ = listener.accept()
        with accepted:
            accepted.sendall(b"hello")
            assert client.recv(5) == b"hello"


def test_stale_socket_file_is_replaced(tmp_path: Path) -> None:
    """A killed node leaves its socket file behind, and the next node must still start."""
    path = tmp_path / "a.sock"
    local_socket.listen(path).close()
    assert path.exists()
    with local_socket.listen(path), local_socket.connect(path, 1.0):
        pass


def test_socket_of_a_running_listener_is_not_replaced(tmp_path: Path) -> None:
    path = tmp_path / "a.sock"
    with local_socket.listen(path):
        with pytest.raises(Busy, match="another node is listening"):
            local_socket.listen(path)
        local_socket.connect(path, 1.0).close()


def test_regular_file_at_the_socket_path_is_not_removed(tmp_path: Path) -> None:
    path = tmp_path / "a.sock"
    path.write_text("mine")
    with pytest.raises(FileFault, match="exists and is not a socket"):
        local_socket.listen(path)
    assert path.read_text() == "mine"


def test_remove_deletes_only_the_socket_with_the_given_inode(tmp_path: Path) -> None:
    """A node that stops late must not delete the socket of its successor."""
    path = tmp_path / "a.sock"
    with local_socket.listen(path):
        local_socket.remove(path, path.stat().st_ino + 1)
        assert path.exists()
        local_socket.remove(path, path.stat().st_ino)
        assert not path.exists()
    local_socket.remove(path, 1)


def test_error_names_the_missing_directory(tmp_path: Path) -> None:
    with pytest.raises(FileFault, match="nowhere"):
        local_socket.listen(tmp_path / "nowhere" / "a.sock")
