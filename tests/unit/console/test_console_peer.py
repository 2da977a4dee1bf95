"""Whose program is at the other end of a connection."""

from __future__ import annotations

import os
import socket

import pytest

from heroctl_cli.console.peer import find_peer_uid


@pytest.mark.parametrize(
    ("family", "address"),
    [(socket.AF_INET, "127.0.0.1"), (socket.AF_INET6, "::ffff:127.0.0.1")],
)
def test_the_user_who_connected(family: socket.AddressFamily, address: str) -> None:
    """Also by a socket of IPv6, as some programs have; once it is closed it belongs to nobody."""
    with socket.create_server(("127.0.0.1", 0)) as server, socket.socket(family) as client:
        client.connect((address, server.getsockname()[1]))
        accepted, theirs = server.accept()
        with accepted:
            assert find_peer_uid(theirs, accepted.getsockname()) == os.geteuid()
            client.close()
            assert find_peer_uid(theirs, accepted.getsockname()) is None
