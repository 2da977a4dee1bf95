"""A peer that would stop the cluster for good is cut off: by what no node can apply, or by a term
behind which there is none."""

from __future__ import annotations

import pytest

from heroctl_core.base import codec
from heroctl_core.state.commands import PutJob
from heroctl_core.state.envelope import Envelope, encode
from tests.harness.simulator import World


def test_a_command_of_an_unknown_kind_never_enters_the_log() -> None:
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
def test_a_term_that_no_election_can_follow_is_not_taken(values: list[object]) -> None:
    """Every node would keep it, and none could ever stand for the next one."""
    world = World(seed=1, voters=1)
    for _ in range(200):
        world.step()
    (node,) = world.nodes
    term = node.core.term
    assert node.leading
    kind, *rest = values
    assert "implausibly far ahead" in str(node.receive("ff" * 16, [kind, 2**63 - 1, *rest]))
    assert node.leading and node.core.term == term
