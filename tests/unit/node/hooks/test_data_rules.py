"""The rule that decides whether a member loads, saves or waits."""

from __future__ import annotations

import pytest

from heroctl_core.node.hooks.data_rules import (
    DataFacts,
    DataStep,
    choose_initial_marker,
    choose_step,
    is_load_certain,
)
from heroctl_core.raft.datadir.data_marker import DataMarker
from heroctl_core.state.saved_copy import Head

WAIT, LOAD, KEEP, SURVIVE, SAVE = DataStep

# The cluster's latest restore has revision 9, and the one before it had revision 5.
EMPTY = DataMarker()
HALF_LOADED = DataMarker(is_set_aside=True)
OLD = DataMarker(5)
CURRENT = DataMarker(9)
SURVIVOR = DataMarker(9, has_survivor_data=True)
OLD_COPY = Head((), 5, False, 0)
OLD_SURVIVOR_COPY = Head((), 5, True, 0)
COPY = Head((), 9, False, 0)
SURVIVOR_COPY = Head((), 9, True, 0)
WANTED = {"is_save_wanted": True}

CASES = {
    "restart": (CURRENT, COPY, {}, WAIT),
    "restart before anyone has saved": (CURRENT, OLD_COPY, {}, WAIT),
    "requested save": (CURRENT, COPY, WANTED, SAVE),
    "first save": (CURRENT, None, WANTED, SAVE),
    "save before open has returned": (CURRENT, COPY, {**WANTED, "has_opened": False}, WAIT),
    "save without a quorum": (CURRENT, COPY, {**WANTED, "has_quorum": False}, WAIT),
    "restore": (OLD, OLD_COPY, {}, LOAD),
    "restore before a requested save": (OLD, OLD_COPY, WANTED, LOAD),
    "restore that this member has missed": (OLD, COPY, {}, LOAD),
    "restore without a copy": (OLD, None, {}, KEEP),
    "load before open has returned": (OLD, OLD_COPY, {"has_opened": False}, LOAD),
    "load without a quorum": (OLD, OLD_COPY, {"has_quorum": False}, WAIT),
    "empty disk": (EMPTY, COPY, {}, LOAD),
    "empty disk in a new cluster": (EMPTY, None, {}, KEEP),
    "interrupted load": (HALF_LOADED, COPY, WANTED, LOAD),
    "new hooks, no copy": (None, None, {}, KEEP),
    "new hooks, saved since the restore": (None, COPY, {}, KEEP),
    "new hooks, restored copy": (None, OLD_COPY, {}, LOAD),
    "survivor": (OLD, OLD_COPY, {"continues": 5}, SURVIVE),
    "survivor without a copy": (OLD, None, {"continues": 5}, SURVIVE),
    "survivor of a cluster that was never restored": (
        DataMarker(0), OLD_COPY, {"continues": 0}, SURVIVE,
    ),
    "survivor that had missed a restore": (DataMarker(0), OLD_COPY, {"continues": 5}, LOAD),
    "survivor that had not loaded": (EMPTY, OLD_COPY, {"continues": 5}, LOAD),
    "survivor saves unasked": (SURVIVOR, OLD_COPY, {}, SAVE),
    "survivor saves over a joiner's copy": (SURVIVOR, COPY, {}, SAVE),
    "survivor saves over an earlier survivor's copy": (SURVIVOR, OLD_SURVIVOR_COPY, {}, SAVE),
    "survivor has saved": (SURVIVOR, SURVIVOR_COPY, {}, WAIT),
    "joined before the survivor's save": (CURRENT, SURVIVOR_COPY, WANTED, LOAD),
    "restored copy of an earlier survivor": (CURRENT, OLD_SURVIVOR_COPY, {}, WAIT),
}  # fmt: skip


@pytest.mark.parametrize(("marker", "head", "more", "step"), CASES.values(), ids=CASES)
def test_step(marker, head, more, step):
    assert choose_step(DataFacts(marker=marker, head=head, restored=9, **more)) is step


IN_MEMORY = DataMarker(9, on_disk=False)
STARTS = {
    "restart": (CURRENT, True, False, CURRENT),
    "new hooks": (None, True, False, None),
    "empty data directory": (None, True, True, EMPTY),
    "state moved away": (CURRENT, True, True, EMPTY),
    "interrupted load on an empty node": (HALF_LOADED, True, True, HALF_LOADED),
    "data in memory": (IN_MEMORY, False, False, DataMarker(on_disk=False)),
    "new hooks for data in memory": (None, False, False, DataMarker(on_disk=False)),
    "data moves from disk to memory": (CURRENT, False, False, DataMarker(on_disk=False)),
    "data moves from memory to disk": (IN_MEMORY, True, False, EMPTY),
}


@pytest.mark.parametrize(("stored", "on_disk", "is_empty", "marker"), STARTS.values(), ids=STARTS)
def test_initial_marker(stored, on_disk, is_empty, marker):
    assert choose_initial_marker(stored, on_disk=on_disk, is_node_empty=is_empty) == marker


@pytest.mark.parametrize(
    ("marker", "head", "facts", "expected"),
    [
        (EMPTY, None, {}, True),
        (OLD, OLD_COPY, {}, True),
        (OLD, None, {}, False),
        (OLD, OLD_COPY, {"continues": 5}, False),
        (CURRENT, COPY, {}, False),
        (DataMarker(12), COPY, {}, False),  # The member has not applied its last restore yet.
        (None, COPY, {}, False),
    ],
)
def test_start_checks_the_data_unless_a_load_replaces_it_anyway(marker, head, facts, expected):
    assert is_load_certain(DataFacts(marker=marker, head=head, restored=9, **facts)) is expected
