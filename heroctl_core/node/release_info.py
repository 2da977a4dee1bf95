"""What this release is, and what decides which others it works with."""

from __future__ import annotations

import platform
from importlib import metadata

from ..raft.network.handshake import OLDEST_PROTOCOL, PROTOCOL
from ..state import machine
from ..state.envelope import SCHEMA
from ..version import __version__


def about() -> dict[str, str | int]:
    """Nodes talk when their protocols overlap; a write waits until all voters know its schema."""
    return {
        "version": __version__,
        "python": platform.python_version(),
        "pysyncobj": metadata.version("pysyncobj"),
        "protocol": PROTOCOL,
        "oldest_protocol": OLDEST_PROTOCOL,
        "command_schema": SCHEMA,
        "state_machine": "python" if machine.__file__.endswith(".py") else "compiled",
    }
