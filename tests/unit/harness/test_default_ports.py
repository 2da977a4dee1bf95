"""Tests cannot take the ports that a node uses by default."""

from __future__ import annotations

import socket

import pytest

from heroctl_core.config.model import API_PORT, RAFT_PORT
from tests.harness.default_ports import forbid_default_ports


@pytest.mark.parametrize("port", [API_PORT, RAFT_PORT])
def test_binding_a_default_port_fails_and_is_recorded(port: int) -> None:
    violations: list[str] = []
    with pytest.MonkeyPatch.context() as patch, socket.socket() as server:
        forbid_default_ports(patch, violations)
        with pytest.raises(pytest.fail.Exception, match=f"default port {port}"):
            server.bind(("127.0.0.1", port))
        server.bind(("127.0.0.1", 0))
        assert server.getsockname()[1] > 0
    assert len(violations) == 1
