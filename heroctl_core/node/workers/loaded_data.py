"""Let `connect` wait until the node's process has loaded the service's own data."""

from __future__ import annotations

import logging
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

from ...client.blocking.client import Client
from ...errors import HeroctlError, NodeFault, NotApplied, Unreachable
from ...raft.datadir.data_marker import read_data_marker
from ..hooks.file_record import FileRecord
from ..hooks.snapshot_hooks import SnapshotHooks
from ..hooks.waits import describe_wait_for_quorum
from .request import load_extensions

_POLL_S: Final = 0.05
_PROBE_TIMEOUT_S: Final = 1.0

log = logging.getLogger("heroctl.workers")


def list_data_extensions(extensions: Sequence[str]) -> list[str]:
    """Return the names of the `SnapshotHooks` among the extensions of `connect`."""
    return [item.name for item in load_extensions(extensions) if isinstance(item, SnapshotHooks)]


def needs_start_check(data_dir: Path, extensions: Sequence[str]) -> bool:
    """Check whether a SQLite file is lost, or the operator has requested a load."""
    for hooks in load_extensions(extensions):
        if isinstance(hooks, SnapshotHooks):
            record = FileRecord(data_dir, hooks.name)
            if record.is_load_requested or hooks._is_known_lost(record):
                return True
    return False


def require_loaded_data(
    client: Client,
    data_dir: Path,
    names: Sequence[str],
    wait_s: float,
    check_node: Callable[[], object],
) -> None:
    """Block until the data is loaded, because the load would replace the service's writes.

    `check_node` raises if the node has failed.

    Raises:
        NodeFault: The node has had a quorum for `wait_s`.
    """
    until_s = time.monotonic() + wait_s
    has_warned = False
    for name in names:
        while not _is_loaded(data_dir, name, restored := _read_restored_revision(client)):
            check_node()
            if restored is None:
                if not has_warned:
                    log.warning("%s", describe_wait_for_quorum(name, data_dir))
                has_warned = True
                until_s = time.monotonic() + wait_s
            elif time.monotonic() >= until_s:
                raise _build_load_error(client, name)
            time.sleep(_POLL_S)


def require_data_of_external_node(
    client: Client, data_dir: Path, names: Sequence[str], wait_s: float
) -> None:
    """Wait like `require_loaded_data` for a node that no worker has started, or would restart."""
    names = [name for name in names if read_data_marker(data_dir, name)]  # It may have no hooks.
    require_loaded_data(client, data_dir, names, wait_s, client.status)


def _read_restored_revision(client: Client) -> int | None:
    """Return the revision of the latest restore, or None if the node has no quorum."""
    try:
        return client.within(_PROBE_TIMEOUT_S).restored_revision()
    except (NotApplied, NodeFault, Unreachable):
        return None


def _is_loaded(data_dir: Path, name: str, restored: int | None) -> bool:
    if (marker := read_data_marker(data_dir, name)) is None:
        return False
    return marker.restored is not None and restored in (None, marker.restored)


def _build_load_error(client: Client, name: str) -> NodeFault:
    """Return the error for a load that is not done, with the cause that the node's alert has."""
    problem = f"extension {name} has not loaded its data"
    with suppress(HeroctlError):
        for alert in client.within(_PROBE_TIMEOUT_S).alerts.list():
            if alert.name == "backup_failed" and alert.subject.endswith(f"/{name}"):
                problem = f"{problem}: {alert.text}"
    return NodeFault(problem, hint="correct the cause, or raise wait_s")
