"""Say what a restore does with a service's own data, which the losses of a plan cannot show."""

from __future__ import annotations

from collections.abc import Mapping

from ...base.clock import rfc3339
from ...raft.datadir.data_marker import DataMarker
from ...state import saved_copy
from ...state.extensions import PREFIX, is_application_table
from ...state.view import View


def describe_service_data(
    markers: Mapping[str, DataMarker | None],
    present: View | None,
    restored: View,
    continues: int | None,
) -> list[str]:
    """Return a warning for each `SnapshotHooks` of the target, and for each outdated copy.

    Args:
        markers: The markers of the node that restores, by extension.
        present: The state that the restore replaces, if there is one.
        restored: The state to restore.
        continues: The value of that key in the restore's receipt.
    """
    outdated = [name for name in _list_copies(restored) if _is_outdated(restored, name)]
    names = {*markers, *outdated, *(() if present is None else _list_copies(present))}
    return [
        f"extension {name}: {_describe_outcome(name, markers.get(name), restored, continues)}"
        for name in sorted(names)
    ]


def _describe_outcome(
    name: str, marker: DataMarker | None, restored: View, continues: int | None
) -> str:
    if marker is not None and marker.is_continued_by(continues):
        return "this member keeps its own data, and any other members load that"
    head = saved_copy.read_head(restored.tables.get(PREFIX + name))
    if head is None:
        return "the snapshot has no copy, so every member keeps its own data"
    text = f"every member replaces its own data with the copy saved at {rfc3339(head.saved_ms)}"
    if _is_outdated(restored, name):
        return f"{text}, which is outdated, because a later save had not finished"
    return text


def _list_copies(view: View) -> list[str]:
    return [
        kind.removeprefix(PREFIX)
        for kind, rows in view.tables.items()
        if is_application_table(kind) and saved_copy.read_head(rows) is not None
    ]


def _is_outdated(view: View, name: str) -> bool:
    return view.get(PREFIX + name, saved_copy.OUTDATED) is not None
