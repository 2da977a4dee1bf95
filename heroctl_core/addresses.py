"""Addresses of hosts as people write them: HOST:PORT."""

from __future__ import annotations

import ipaddress
from typing import Final

from .redaction import redact

API_PORT: Final = 7100
ADDRESS_RULE: Final = "HOST:PORT, as in 127.0.0.1:7101 or [::1]:7101"


def split_address(address: str) -> tuple[str, int]:
    """Host and port of `HOST:PORT`; ValueError when it is none. An IPv6 host stands in brackets."""
    if "@" in address:
        raise ValueError(f"must not contain a user name or password; allowed: {ADDRESS_RULE}")
    host, colon, port = address.rpartition(":")
    if host.startswith("[") and host.endswith("]"):
        host = host[1:-1]
    elif ":" in host:
        host = ""
    if not (colon and host and port.isascii() and port.isdigit() and 0 < int(port) < 65536):
        raise ValueError(f"{redact(address)!r} is no address; allowed: {ADDRESS_RULE}")
    return host, int(port)


def check_loopback(address: str) -> str:
    """`address`, when only this machine can reach it; ValueError otherwise.

    Without TLS a listener that others can reach would give the whole state away.
    """
    host, _ = split_address(address)
    try:
        loopback = ipaddress.ip_address(host).is_loopback
    except ValueError:
        loopback = host == "localhost"
    if not loopback:
        raise ValueError(
            f"{address!r} can be reached from other machines, which needs TLS;"
            " allowed: a loopback address, as in 127.0.0.1:7101"
        )
    return address
