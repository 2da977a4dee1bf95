"""The table of backups, which shows the state of each backup's copy at each location."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, Final

from .page import State

_LOCAL_PREFIX: Final = (
    "local@"  # This prefix and a node's name identify the copy on that node's disk.
)
_OK: Final = "ok"
# The labels for the states of a copy, from best to worst.
_STATES: Final[Mapping[str, State]] = {
    _OK: State("ok", "ok"),
    "pending": State("warn", "uploading", "wait"),
    "missing": State("warn", "missing"),
    "stale": State("warn", "stale"),
    "unverified": State("none", "not verified"),
    "failed": State("bad", "failed"),
}
_STATES_BEST_FIRST: Final = tuple(_STATES)


@dataclass(frozen=True, slots=True)
class Backup:
    """One backup in the table, with the state of its copy at each location.

    `is_selectable` means that at least one copy has been verified.
    """

    name: str
    created_at: str
    size_bytes: int
    copies: tuple[State, ...]
    can_be_chosen: bool


@dataclass(frozen=True, slots=True)
class Matrix:
    """A table of backups, newest first, with one column per location."""

    places: tuple[str, ...]
    rows: tuple[Backup, ...]


def matrix(backup_status: Mapping[str, Any], first: int, limit: int) -> Matrix:
    """Build the table from a /v1/backup/status response, with `limit` rows from row `first`."""
    snapshots = backup_status["snapshots"]
    visible = snapshots[first - 1 : first - 1 + limit]
    destinations = list(backup_status.get("destinations") or destinations_of(snapshots))
    offsite = {
        name
        for name, destination in backup_status.get("destinations", {}).items()
        if destination["offsite"]
    }
    return Matrix(
        (
            "Node’s disk",
            *(f"{name}, offsite" if name in offsite else name for name in destinations),
        ),
        tuple(_build_row(snapshot, destinations) for snapshot in visible),
    )


def destinations_of(snapshots: list[Mapping[str, Any]]) -> list[str]:
    """Return the destinations that the snapshots mention. Older nodes report no other list."""
    names = dict.fromkeys(name for snapshot in snapshots for name in snapshot["copies"])
    return [name for name in names if not name.startswith(_LOCAL_PREFIX)]


def on_nodes(snapshot: Mapping[str, Any]) -> list[str]:
    """Return the nodes that have a verified copy of the snapshot on their own disk."""
    copies = snapshot["copies"].items()
    return [
        name.removeprefix(_LOCAL_PREFIX)
        for name, state in copies
        if _is_local(name) and state == _OK
    ]


def _build_row(snapshot: Mapping[str, Any], destinations: list[str]) -> Backup:
    copies, unread = snapshot["copies"], snapshot.get("unread", ())
    local = min(
        (state for name, state in copies.items() if _is_local(name)),
        key=_STATES_BEST_FIRST.index,
        default="missing",
    )
    remote = (
        State("ok", "ok, not read back") if name in unread else _STATES[copies.get(name, "missing")]
        for name in destinations
    )
    is_verified = _OK in copies.values()
    created_at, size_bytes = snapshot["created_at"], snapshot["size_bytes"]
    cells = (_STATES[local], *remote)
    return Backup(snapshot["name"], created_at, size_bytes, cells, is_verified)


def _is_local(name: str) -> bool:
    return name.startswith(_LOCAL_PREFIX)
