"""Connect the demos to their nodes."""

from __future__ import annotations

from heroctl_cli.local.cluster import READY_TIMEOUT_S, LocalNode
from heroctl_core import Client


def connect(node: LocalNode) -> Client:
    """Return a client that waits out elections, which a busy machine can cause at any time."""
    return Client(f"unix:{node.socket}").within(READY_TIMEOUT_S)
