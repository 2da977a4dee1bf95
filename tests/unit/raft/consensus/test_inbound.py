"""A peer is disconnected for a malformed frame, or for input that would stop the cluster."""

from __future__ import annotations

from typing import cast

import pytest

from heroctl_core.base import codec
from heroctl_core.raft.consensus.inbound import handle_frame
from heroctl_core.raft.consensus.node import RaftNode
from heroctl_core.state.commands import PutJob
from heroctl_core.state.envelope import Envelope, encode
from tests.harness.simulation.simulator import World


def test_unknown_command_never_enters_the_log() -> None:
    """It would stop every node that applies it, again after each restart."""
    world = World(seed=1, voters=1)
    host = next(iter(world.hosts.values()))
    for _ in range(200):
        world.step()
    node = host.node
    assert node is not None and node.leading
    poison = codec.pack([99, 1, bytes(16), 1, "a", "b", []])
    good = encode(Envelope(bytes(16), 1, "a", "b", PutJob("web", b"\x80", {}, 0)))
    last = node.log.entries[-1][1]
    assert "99" in str(node.receive("ff" * 16, ["prop", [good, poison]]))
    assert "msgpack" in str(node.receive("ff" * 16, ["prop", [b"rubbish"]]))
    for _ in range(50):
        world.step()
    assert host.node is node and node.log.entries[-1][1] == last


@pytest.mark.parametrize(
    "values",
    [
        ["stale"],
        ["rv", 0, 0],
        ["vote"],
        ["next", 0, 1, True],
        ["pva", 0, False],
        ["held", 2**40],
        ["ae", 0, None, 0, [], 0],
    ],
    ids=lambda values: values[0],
)
def test_implausibly_high_term_is_rejected(values: list[object]) -> None:
    """Every node would persist it, and none could start an election for the next term."""
    world = World(seed=1, voters=1)
    for _ in range(200):
        world.step()
    (node,) = world.nodes
    term = node.core.term
    assert node.leading
    kind, *rest = values
    assert "implausibly far ahead" in str(node.receive("ff" * 16, [kind, 2**63 - 1, *rest]))
    assert node.leading and node.core.term == term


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
