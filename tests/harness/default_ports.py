"""Keep tests off HeroCtl's default ports, where they would collide only in some parallel runs."""

from __future__ import annotations

import socket
from typing import Any

import pytest

from heroctl_core.base import portable
from heroctl_core.config.model import API_PORT, RAFT_PORT


def claim_default_ports() -> None:
    """Make `heroctl dev` choose other ports until this process exits, without listening on any."""
    portable.try_claim_port_range(API_PORT)


def forbid_default_ports(patch: pytest.MonkeyPatch, violations: list[str]) -> None:
    """Fail a test whose own process binds a default port.

    The message is also added to `violations`, because another thread may swallow the exception.
    """
    bind = socket.socket.bind

    def bind_unless_default(self: socket.socket, address: Any) -> None:
        __tracebackhide__ = True
        if isinstance(address, tuple) and address[1] in (API_PORT, RAFT_PORT):
            violations.append(
                f"a test must not listen on the default port {address[1]}: use find_free_ports"
            )
            pytest.fail(violations[-1])
        bind(self, address)

    patch.setattr(socket.socket, "bind", bind_unless_default)
