"""Finding the user that owns the other end of a loopback connection."""

from __future__ import annotations

import os
import socket

import pytest

from heroctl_cli.console.peer import find_peer_uid


@pytest.mark.parametrize(
    ("family", "address"),
    [(socket.AF_INET, "127.0.0.1"), (socket.AF_INET6, "::ffff:127.0.0.1")],
)
def test_peer_uid_is_found_only_while_the_connection_is_open(
    family: socket.AddressFamily, address: str
) -> None:
    with socket.create_server(("127.0.0.1", 0)) as server, socket.socket(family) as client:
        client.connect((address, server.getsockname()[1]))
        accepted, peer_address = server.accept()
        with accepted:
            assert find_peer_uid(peer_address, accepted.getsockname()) == os.geteuid()
            client.close()
            assert find_peer_uid(peer_address, accepted.getsockname()) is None
