"""Backups as a table: what each place has of each of them. Pure."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, Final

from .page import State

_LOCAL: Final = "local@"  # before the name of a node, for its own folder
_OK: Final = "ok"
# The console's words for the states of a copy.
_STATES: Final[Mapping[str, State]] = {
    _OK: State("ok", "ok"),
    "pending": State("warn", "on its way", "wait"),
    "missing": State("warn", "missing"),
    "stale": State("warn", "stale"),
    "unverified": State("none", "not verified"),
    "failed": State("bad", "failed"),
}
_WORST_LAST: Final = tuple(_STATES)


@dataclass(frozen=True, slots=True)
class Backup:
    """One backup; `copies` has a state for each place. `can_be_chosen`: somebody read it back."""

    name: str
    created_at: str
    size_bytes: int
    copies: tuple[State, ...]
    can_be_chosen: bool


@dataclass(frozen=True, slots=True)
class Matrix:
    """Backups, the newest first, by place."""

    places: tuple[str, ...]
    rows: tuple[Backup, ...]


def matrix(found: Mapping[str, Any], first: int, most: int) -> Matrix:
    """So many backups from the place `first` on, of the answer of /v1/backup/status."""
    known = found["snapshots"]
    shown = known[first - 1 : first - 1 + most]
    places = list(found.get("destinations") or destinations_of(known))
    offsite = {name for name, at in found.get("destinations", {}).items() if at["offsite"]}
    return Matrix(
        ("Node’s disk", *(f"{name}, offsite" if name in offsite else name for name in places)),
        tuple(_backup(each, places) for each in shown),
    )


def destinations_of(snapshots: list[Mapping[str, Any]]) -> list[str]:
    """The places beside the nodes that any of them names: all that an older node tells."""
    names = dict.fromkeys(name for each in snapshots for name in each["copies"])
    return [name for name in names if not name.startswith(_LOCAL)]


def on_nodes(snapshot: Mapping[str, Any]) -> list[str]:
    """The nodes that have a whole copy in their folder."""
    copies = snapshot["copies"].items()
    return [name.removeprefix(_LOCAL) for name, state in copies if _is_local(name) and state == _OK]


def _backup(snapshot: Mapping[str, Any], places: list[str]) -> Backup:
    copies, unread = snapshot["copies"], snapshot.get("unread", ())
    local = min(
        (state for name, state in copies.items() if _is_local(name)),
        key=_WORST_LAST.index,
        default="missing",
    )
    remote = (
        State("ok", "ok, unread") if name in unread else _STATES[copies.get(name, "missing")]
        for name in places
    )
    is_verified = _OK in copies.values()
    created_at, size_bytes = snapshot["created_at"], snapshot["size_bytes"]
    cells = (_STATES[local], *remote)
    return Backup(snapshot["name"], created_at, size_bytes, cells, is_verified)


def _is_local(name: str) -> bool:
    return name.startswith(_LOCAL)
