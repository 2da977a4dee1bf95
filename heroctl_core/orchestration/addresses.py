"""Check and resolve the registered addresses of nodes, which are stored as free text."""

from __future__ import annotations

import re
import socket
from ipaddress import ip_address
from typing import Final

_HOST_NAME: Final = re.compile(r"[A-Za-z0-9_-]{1,63}(\.[A-Za-z0-9_-]{1,63})*")


def is_ip_address(text: str) -> bool:
    """Return whether `text` is an IP address without a zone, which could contain any character."""
    try:
        ip_address(text)
    except ValueError:
        return False
    return "%" not in text


def is_host(text: str) -> bool:
    """Return whether `text` is an IP address or a host name."""
    return is_ip_address(text) or _HOST_NAME.fullmatch(text) is not None


def resolve_host(text: str) -> str | None:
    """Return an IP address of a host, preferring IPv4, or None if it is invalid or unknown."""
    if is_ip_address(text):
        return text
    try:
        records = socket.getaddrinfo(text, None, type=socket.SOCK_STREAM) if is_host(text) else []
    except OSError:
        return None
    addresses = filter(is_ip_address, (str(record[4][0]) for record in records))
    # A machine's own name may have a loopback address in addition to the one that others use.
    return min(addresses, key=lambda ip: (":" in ip, ip.startswith("127."), ip), default=None)
