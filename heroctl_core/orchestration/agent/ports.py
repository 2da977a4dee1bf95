"""Choose the ports on which an agent publishes its jobs."""

from __future__ import annotations

import errno
import random
import socket
import threading
from collections import deque
from collections.abc import Collection
from ipaddress import ip_address

from ..addresses import is_ip_address, resolve_host
from ..drivers.interface import DriverError


class PortPool:
    """Hands out ports in rotation, so that a proxy with old routes does not reach another job."""

    def __init__(self, ports: range) -> None:
        self._range = ports
        self._queue = deque(ports)
        self._queue.rotate(random.randrange(len(ports)))
        self._lock = threading.Lock()

    def take(self, address: str, reserved: Collection[int]) -> int:
        """Return a port that is free on `address` and not `reserved` by a stopped instance."""
        with self._lock:
            for _ in self._range:
                self._queue.rotate(-1)
                if self._queue[0] not in reserved and self.is_free(address, self._queue[0]):
                    return self._queue[0]
        raise DriverError(f"no port from {self._range[0]} to {self._range[-1]} is free")

    def is_free(self, address: str, port: int) -> bool:
        """Return whether a program could listen on the port now."""
        with socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET) as probe:
            # Closed connections of a removed instance must not keep its port from being used.
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            try:
                probe.bind((address, port))
            except OSError as error:
                if error.errno == errno.EADDRINUSE:
                    return False
                raise DriverError(f"cannot listen on {address}: {error.strerror}") from error
        return True


def resolve_address(host: str) -> str:
    """Resolve a node's registered address as the ingress writer does, or raise DriverError."""
    if (address := resolve_host(host)) is None:
        raise DriverError(f"the node's address {host} is not a known host or IP address")
    return address


def find_address_warning(host: str, address: str) -> str | None:
    """Return a warning if ports are published on a loopback `address` that was not asked for."""
    if is_ip_address(host) or host.split(".")[-1] == "localhost" or not is_ip_address(address):
        return None
    warning = (
        f"{host} is the loopback address {address} here, which other machines cannot reach; "
        "correct /etc/hosts, or enroll the machine with --address IP"
    )
    return warning if ip_address(address).is_loopback else None
