"""Tests for requests to a suspended node."""

from __future__ import annotations

from concurrent.futures import Future
from typing import Any

import pytest

from heroctl_core.errors import ReadOnly
from heroctl_core.state.commands import PutJob
from heroctl_core.state.envelope import Envelope, encode
from tests.harness.simulation.simulator import World


def test_contested_node_does_not_suggest_a_forced_bootstrap() -> None:
    """The usual hint for a lost quorum would mislead the operator."""
    world = World(seed=1, voters=1)
    host = next(iter(world.hosts.values()))
    for _ in range(200):
        world.step()
    node = host.node
    assert node is not None and node.leading
    node.suspend("node node-2 still serves the generation before the restore")
    put = Envelope(bytes(16), 1, "a", "b", PutJob("web", b"\x80", {}, 0))
    ended: list[Future[Any]] = [
        node.proposals.submit(encode(put), bytes(16), Future()),
        node.reads.submit(),
    ]
    node.run_iteration()
    for future in ended:
        with pytest.raises(ReadOnly, match="node-2 still serves") as caught:
            future.result(0)
        hint = str(caught.value.hint)
        assert "start it first" in hint and "force-bootstrap" not in hint
