"""The choice of the ports on which jobs are published."""

from __future__ import annotations

import socket

import pytest

from heroctl_core.base.local_ports import find_free_ports
from heroctl_core.orchestration.agent.ports import PortPool
from heroctl_core.orchestration.drivers.interface import (
    DriverError,
)


def test_ports_that_are_reserved_or_in_use_are_skipped() -> None:
    (port,) = find_free_ports(1)
    pool = PortPool(range(port, port + 1))
    with pytest.raises(DriverError, match="no port"):
        pool.take("127.0.0.1", {port})
    with socket.create_server(("127.0.0.1", port)), pytest.raises(DriverError, match="no port"):
        pool.take("127.0.0.1", ())
    address = ("127.0.0.1", port)
    with socket.create_server(address) as server, socket.create_connection(address):
        server.accept()[0].close()  # This leaves the port in TIME_WAIT.
    assert pool.take("127.0.0.1", ()) == port
