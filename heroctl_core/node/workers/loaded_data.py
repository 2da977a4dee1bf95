"""Let `connect` wait until the node's process has loaded the service's own data.

`connect` does not wait for the load without a quorum, with `wait_s=0`, or if an automatic recovery
takes longer than `wait_s`, as one after a crash does.
"""

from __future__ import annotations

import time
from collections.abc import Sequence
from typing import Final

from ...client.blocking.client import Client
from ...errors import NodeFault, NotApplied, Unreachable
from ...raft.datadir.data_marker import read_data_marker
from ...state.snapshot_hooks import SnapshotHooks
from .request import load_extensions
from .run_directory import RunDirectory

_POLL_S: Final = 0.05
_PROBE_TIMEOUT_S: Final = 1.0


def list_data_extensions(extensions: Sequence[str]) -> list[str]:
    """Return the names of the `SnapshotHooks` among the extensions of `connect`."""
    return [item.name for item in load_extensions(extensions) if isinstance(item, SnapshotHooks)]


def require_loaded_data(
    client: Client, directory: RunDirectory, extensions: Sequence[str], wait_s: float
) -> None:
    """Raise NodeFault unless the data is loaded within `wait_s`, or the node has no quorum."""
    until_s = time.monotonic() + wait_s
    for name in list_data_extensions(extensions):
        while _is_load_due(client, directory, name):
            if time.monotonic() >= until_s:
                raise NodeFault(
                    f"extension {name} has not loaded its data",
                    hint=f"see {directory.log_file}, and raise wait_s if deserialize is slow",
                )
            time.sleep(_POLL_S)


def _is_load_due(client: Client, directory: RunDirectory, name: str) -> bool:
    try:
        restored = client.within(_PROBE_TIMEOUT_S).restored_revision()
    except (NotApplied, NodeFault, Unreachable):
        return False  # The load follows when there is a quorum.
    marker = read_data_marker(directory.path.parent, name)
    return marker is None or marker.restored != restored
