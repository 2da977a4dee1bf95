"""The types and ranges of an AppendEntries frame are checked before the node is touched."""

from __future__ import annotations

from typing import cast

import pytest

from heroctl_core.raft.consensus.inbound import handle_frame
from heroctl_core.raft.consensus.node import RaftNode

NO_NODE = cast(RaftNode, None)
BAD_NUMBERS = (-1, 2**63, True, 2.0, "2")


@pytest.mark.parametrize(
    "entry",
    [
        None,
        b"abc",
        [b"x", 2],
        [b"x", 2, 1, 1],
        ["x", 2, 1],
        *([b"x", number, 1] for number in BAD_NUMBERS),
        *([b"x", 2, number] for number in BAD_NUMBERS),
    ],
)
def test_malformed_entry_is_refused(entry: object) -> None:
    frame = ["ae", 1, 1, 0, 0, [[b"x", 1, 1], entry], 0]
    assert handle_frame(NO_NODE, "peer", frame) == "malformed ae frame"


@pytest.mark.parametrize("prev_index", BAD_NUMBERS)
def test_malformed_previous_index_is_refused(prev_index: object) -> None:
    frame = ["ae", 1, 1, prev_index, 0, [], 0]
    assert handle_frame(NO_NODE, "peer", frame) == "malformed ae frame"
