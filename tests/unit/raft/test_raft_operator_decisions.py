"""What an operator decides where generations meet, on a real folder and a node that serves."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import pytest

from heroctl_core.errors import RecoveryError
from heroctl_core.raft.datadir.directory import DataDirectory
from heroctl_core.raft.datadir.header import Header
from heroctl_core.raft.generations import markers, operator_decisions
from heroctl_core.raft.generations.actions import GenerationActions
from heroctl_core.raft.generations.neighbours import RaftSettings
from heroctl_core.raft.interface import Generation
from heroctl_core.raft.members.membership import Configuration, MemberSpec
from heroctl_core.raft.network.handshake import classify_peer
from heroctl_core.raft.node import RaftNode
from tests.harness.raft_bench import RaftBench, members

FIRST = Generation(1, "first")
HEADER = Header(
    "c" * 32,
    "prod",
    (FIRST, Generation(2, "mine")),
    Configuration({"1" * 32: MemberSpec("n1", "n1:1", voter=True)}),
    "restore",
    "2026-01-01T00:00:00Z",
)
TWIN = replace(HEADER, lineage=(FIRST, Generation(2, "twin")), known_index=1_000)


class Serving:
    """The host of a node that leads; leaving closes and opens nothing."""

    def __init__(self, node: RaftNode) -> None:
        self.node: RaftNode | None = node

    def close_generation(self) -> None: ...
    def reopen(self) -> None: ...
    def disconnect_all(self) -> None: ...
    def disconnect_member(self, member_id: str) -> None: ...


@pytest.fixture
def bench() -> RaftBench:
    """Three nodes with one job."""
    found = RaftBench()
    found.start_cluster()
    found.write("a", 1)
    found.run(0.1)
    return found


@pytest.fixture
def generations(tmp_path: Path, bench: RaftBench) -> Iterator[GenerationActions]:
    """A node of generation "mine" that serves with a quorum."""
    folder = DataDirectory.open(tmp_path / "node", node_name="n1", cluster_name="prod")
    folder.adopt_generation(HEADER.to_value())
    settings = RaftSettings("n1", "prod", "key", listen="n1:1")
    yield GenerationActions(Serving(bench.nodes["a"]), folder, settings, "n1:1")
    folder.close()


def meet_twin(generations: GenerationActions, *, confirmed: bool) -> None:
    """A node of generation "twin" says hello."""
    mine = generations.build_hello()
    said = replace(
        mine,
        member_id="f" * 32,
        boot_nonce="other",
        name="n9",
        lineage=tuple((g.number, g.restore_id) for g in TWIN.lineage),
        header=TWIN.to_value(),
        confirmed=confirmed,
    )
    generations.handle_hello(None, said, classify_peer(mine, said), 0.0)


def test_a_confirmed_generation_that_serves_is_not_given_up(generations: GenerationActions) -> None:
    """For one that may still have to yield itself."""
    markers.confirm_generation(generations.directory, "nobody else is left")
    meet_twin(generations, confirmed=False)
    with pytest.raises(RecoveryError, match="so it cannot yield"):
        operator_decisions.yield_to_generation(generations, 0.0, "n9")


def test_of_two_confirmed_generations_one_can_be_given_up(generations: GenerationActions) -> None:
    """Or they would stay apart for ever. All of its commands are told, for whatever the other one
    knows is of another history."""
    markers.confirm_generation(generations.directory, "nobody else is left")
    meet_twin(generations, confirmed=True)
    assert "1 commands: PutJob job-1" in operator_decisions.yield_to_generation(
        generations, 0.0, "n9"
    )
    promised = markers.read_departure_record(generations.directory)
    assert promised is not None
    assert (promised.restore_id, promised.followed, promised.yielded) == ("mine", "twin", True)


def test_only_a_voter_says_that_it_is_in_a_quorum(
    generations: GenerationActions, bench: RaftBench
) -> None:
    """Who only asks to join hears a majority of an old configuration."""
    assert generations.build_hello().has_quorum
    joins = bench.start("d", members("abc"))
    bench.run(0.3)
    assert joins.has_quorum()
    generations.host.node = joins  # type: ignore[misc]
    assert not generations.build_hello().has_quorum


def test_a_node_that_stands_aside_is_in_no_quorum(
    generations: GenerationActions, bench: RaftBench
) -> None:
    """Although it hears a leader still: after 30 s of this it may leave."""
    node = generations.host.node = bench.nodes["b"]  # type: ignore[misc]
    generations.refresh_peer_state(5.0)
    assert generations.collect_rule_inputs(5.0).since_quorum_s == 0.0
    node.suspend("there is a newer generation")
    assert node.leader_id is not None
    generations.refresh_peer_state(6.0)
    assert generations.collect_rule_inputs(6.0).since_quorum_s == 1.0
