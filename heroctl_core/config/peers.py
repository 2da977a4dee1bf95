"""Interpret a list of Raft addresses that is the same on every node of a cluster.

Peers are not discovered through DNS, because partial answers could create two clusters.
"""

from __future__ import annotations

import hashlib
import re
from collections.abc import Iterable, Sequence
from typing import Final

from ..base.addresses import split_address

_NAME_LENGTH: Final = 63


def split_peers(peers: str | Sequence[str]) -> Sequence[str]:
    """Return the addresses in a comma-separated string, and a list as it is."""
    if not isinstance(peers, str):
        return peers
    return [address for part in peers.split(",") if (address := part.strip())]


def find_own_address(
    addresses: Sequence[str], listen: str, advertise: str | None, host_name: str
) -> str:
    """Return this node's entry: `advertise`, else `listen`, else the one with its host name.

    No name is resolved, so the result does not depend on the state of DNS.

    Raises:
        ValueError: An address is invalid or repeated, or not exactly one entry is this node.
    """
    endpoints = [_parse_entry(address) for address in addresses]
    hosts = {}
    for address, endpoint in zip(addresses, endpoints, strict=True):
        if endpoints.count(endpoint) > 1:
            raise ValueError(f"{address} is listed twice")
        hosts[address] = endpoint[0]
    if (own := advertise or listen) in addresses:
        return own
    if advertise is not None:
        raise ValueError(f"the list must include this node, which advertises {advertise}")
    host_name = host_name.lower()
    matches = [a for a, host in hosts.items() if _is_same_host(host, host_name)]
    if len(matches) > 1:
        matches = [a for a in matches if split_address(a)[1] == split_address(listen)[1]] or matches
    if len(matches) != 1:
        raise ValueError(
            f"exactly one entry must be this node, but none is {listen} and "
            f"{len(matches) or 'none'} {'have' if matches else 'has'} the host name {host_name}; "
            "list every node, or set advertise to this node's entry"
        )
    return matches[0]


def _parse_entry(address: str) -> tuple[str, int]:
    """Return the lowercase host and the port, or raise ValueError if no host has such a name."""
    host, port = split_address(address)
    if not host.isprintable() or " " in host or "" in host.removesuffix(".").split("."):
        raise ValueError(f"{address!r} has an invalid host")
    return host.lower(), port


def _is_same_host(first: str, second: str) -> bool:
    """Check whether two host names are equal, or one is the other followed by a domain."""
    return f"{first}.".startswith(f"{second}.") or f"{second}.".startswith(f"{first}.")


def derive_node_name(address: str) -> str:
    """Return a node name for `address`, such as 10.0.0.1-7101.

    A node that lost its disk gets the same name again, and so replaces its former member.
    """
    name = re.sub(r"[^a-z0-9.]+", "-", address.lower()).strip("-.")
    if len(name) <= _NAME_LENGTH and "[" not in address:
        return name
    # Shortening a name, or dropping the colons of an IPv6 address, could make two names equal.
    digest = hashlib.sha256(address.encode()).hexdigest()[:8]
    return f"{name[: _NAME_LENGTH - len(digest) - 1]}-{digest}"


def name_peers(addresses: Iterable[str]) -> dict[str, str]:
    """Return `addresses` by derived node name, as `Raft.peers` expects them."""
    return {derive_node_name(address): address for address in addresses}
