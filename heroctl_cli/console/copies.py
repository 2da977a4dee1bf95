"""The table of backups, which shows the state of each backup's copy at each location."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final

from heroctl_core.responses.backups import BackupStatusJson, RedundancyJson

from .formatting import list_time_suffixes
from .page import StatusBadge

_LOCAL_PREFIX: Final = (
    "local@"  # This prefix and a node's name identify the copy on that node's disk.
)
_OK: Final = "ok"
# The labels for the states of a copy, from best to worst.
_STATES: Final[Mapping[str, StatusBadge]] = {
    _OK: StatusBadge("ok", "ok"),
    "pending": StatusBadge("warn", "uploading", "wait"),
    "missing": StatusBadge("warn", "missing"),
    "stale": StatusBadge("warn", "stale"),
    "unverified": StatusBadge("none", "not verified"),
    "failed": StatusBadge("bad", "failed"),
}
_STATES_BEST_FIRST: Final = tuple(_STATES)


@dataclass(frozen=True, slots=True)
class BackupRow:
    """One backup in the table, with the state of its copy at each location.

    `is_selectable` means that at least one copy has been verified. `time_suffix` follows the
    formatted time, to tell the backups of one minute apart. `nodes` have a verified copy on their
    own disks.
    """

    name: str
    created_at: str
    size_bytes: int
    copies: tuple[StatusBadge, ...]
    is_selectable: bool
    time_suffix: str = ""
    nodes: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class BackupTable:
    """A table of backups, newest first, with one column per location."""

    locations: tuple[str, ...]
    rows: tuple[BackupRow, ...]


def build_backup_table(backup_status: BackupStatusJson, first: int, limit: int) -> BackupTable:
    """Build the table from a /v1/backup/status response, with `limit` rows from row `first`."""
    snapshots = backup_status["snapshots"]
    suffixes = list_time_suffixes([snapshot["created_at"] for snapshot in snapshots])
    visible = [*zip(snapshots, suffixes, strict=True)][first - 1 : first - 1 + limit]
    destinations = list(backup_status["destinations"])
    offsite = {
        name
        for name, destination in backup_status["destinations"].items()
        if destination["offsite"]
    }
    return BackupTable(
        (
            "Node’s disk",
            *(f"{name}, offsite" if name in offsite else name for name in destinations),
        ),
        tuple(_build_backup_row(snapshot, destinations, suffix) for snapshot, suffix in visible),
    )


def list_nodes_with_copy(snapshot: RedundancyJson) -> list[str]:
    """Return the nodes that have a verified copy of the snapshot on their own disk."""
    copies = snapshot["copies"].items()
    return [
        name.removeprefix(_LOCAL_PREFIX)
        for name, state in copies
        if _is_node_disk_location(name) and state == _OK
    ]


def _build_backup_row(snapshot: RedundancyJson, destinations: list[str], suffix: str) -> BackupRow:
    copies = snapshot["copies"]
    unread = snapshot["unread"]
    local = min(
        (state for name, state in copies.items() if _is_node_disk_location(name)),
        key=_STATES_BEST_FIRST.index,
        default="missing",
    )
    remote = (
        StatusBadge("ok", "ok, not read back")
        if name in unread
        else _STATES[copies.get(name, "missing")]
        for name in destinations
    )
    created_at = snapshot["created_at"]
    size_bytes = snapshot["size_bytes"]
    cells = (_STATES[local], *remote)
    is_verified = _OK in copies.values()
    nodes = tuple(list_nodes_with_copy(snapshot))
    return BackupRow(snapshot["name"], created_at, size_bytes, cells, is_verified, suffix, nodes)


def _is_node_disk_location(name: str) -> bool:
    return name.startswith(_LOCAL_PREFIX)
