"""Lookup of the local user at the other end of a TCP connection, using /proc/net."""

from __future__ import annotations

import socket
import sys
from collections.abc import Iterator
from typing import Final

from heroctl_core.base import portable

Address = tuple[str, int]
# An IPv6 socket can connect to an IPv4 address.
_TABLES: Final = ("net/tcp", "net/tcp6")
_ESTABLISHED: Final = "01"  # A closed socket has no owner and is listed as root's.


def find_peer_uid(peer: Address, server: Address) -> int | None:
    """Return the id of the user that connected from `peer` to `server` over IPv4.

    Return None if the kernel does not list the connection, for example if it comes through a port
    forwarded from a virtual machine.
    """
    peer_hex = _format_proc_address(*peer)
    server_hex = _format_proc_address(*server)
    for _, local, remote, state, _, _, _, user, *_ in _read_socket_tables():
        if local.endswith(peer_hex) and remote.endswith(server_hex) and state == _ESTABLISHED:
            return int(user)
    return None


def _read_socket_tables() -> Iterator[list[str]]:
    for table in _TABLES:
        # A kernel without IPv6 has no tcp6 table, and other systems than Linux have neither.
        yield from map(str.split, (portable.read_proc(table) or "").splitlines())


def _format_proc_address(host: str, port: int) -> str:
    """Format an address as /proc/net/tcp does, with the IP address in host byte order."""
    number = int.from_bytes(socket.inet_aton(host), sys.byteorder)
    return f"{number:08X}:{port:04X}"
