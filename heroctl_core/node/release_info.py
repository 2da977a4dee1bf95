"""Version information, including the versions that determine compatibility."""

from __future__ import annotations

import platform
from importlib import metadata

from ..raft.network.handshake import OLDEST_PROTOCOL, PROTOCOL
from ..state import machine
from ..state.envelope import SCHEMA
from ..version import __version__


def get_release_info() -> dict[str, str | int]:
    """Return the release, dependency, protocol and command schema versions.

    Nodes can communicate if their protocol ranges overlap. A write waits until all voters support
    its schema.
    """
    return {
        "version": __version__,
        "python": platform.python_version(),
        "pysyncobj": metadata.version("pysyncobj"),
        "protocol": PROTOCOL,
        "oldest_protocol": OLDEST_PROTOCOL,
        "command_schema": SCHEMA,
        "state_machine": "python" if machine.__file__.endswith(".py") else "compiled",
    }
