"""Tests that a peer is disconnected for input that would stop the cluster permanently."""

from __future__ import annotations

import pytest

from heroctl_core.base import codec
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
