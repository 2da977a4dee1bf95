"""Tests for operator decisions in a conflict between generations."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing
from dataclasses import replace
from pathlib import Path

import pytest

from heroctl_core.errors import RecoveryError
from heroctl_core.raft.datadir.directory import DataDirectory
from heroctl_core.raft.generations import markers, operator_decisions
from heroctl_core.raft.generations.actions import GenerationActions
from heroctl_core.raft.generations.neighbours import RaftSettings
from heroctl_core.raft.log.entry_log import RaftLog
from heroctl_core.raft.network.handshake import classify_peer
from tests.harness.in_memory.raft_bench import RaftBench, members
from tests.harness.raft.restored_generations import HEADER, TWIN, LeaderHost


@pytest.fixture
def bench() -> RaftBench:
    """Start three nodes with one job."""
    found = RaftBench()
    found.start_cluster()
    found.write("a", 1)
    found.run(0.1)
    return found


@pytest.fixture
def generations(tmp_path: Path, bench: RaftBench) -> Iterator[GenerationActions]:
    """Return the actions of a node that serves generation "mine" with a quorum."""
    folder = DataDirectory.open(tmp_path / "node", node_name="n1", cluster_name="prod")
    folder.adopt_generation(HEADER.to_value())
    settings = RaftSettings("n1", "prod", "key", listen="n1:1")
    yield GenerationActions(LeaderHost(bench.nodes["a"]), folder, settings, "n1:1")
    folder.close()


def meet_twin(generations: GenerationActions, *, confirmed: bool) -> None:
    """Deliver a hello from a node of generation "twin"."""
    mine = generations.build_hello()
    twin_hello = replace(
        mine,
        member_id="f" * 32,
        boot_nonce="other",
        name="n9",
        lineage=tuple((g.number, g.restore_id) for g in TWIN.lineage),
        header=TWIN.to_value(),
        confirmed=confirmed,
    )
    generations.handle_hello(None, twin_hello, classify_peer(mine, twin_hello), 0.0)


def test_confirmed_generation_cannot_yield_to_an_unconfirmed_one(
    generations: GenerationActions,
) -> None:
    markers.confirm_generation(generations.directory, "nobody else is left")
    meet_twin(generations, confirmed=False)
    with pytest.raises(RecoveryError, match="so it cannot yield"):
        operator_decisions.yield_to_generation(generations, 0.0, "n9")


def test_confirmed_generation_can_yield_to_another_confirmed_one(
    generations: GenerationActions,
) -> None:
    """All of its commands are reported as abandoned, because the other has a different history."""
    markers.confirm_generation(generations.directory, "nobody else is left")
    meet_twin(generations, confirmed=True)
    assert "1 command: PutJob job-1" in operator_decisions.yield_to_generation(
        generations, 0.0, "n9"
    )
    promised = markers.read_departure_record(generations.directory)
    assert promised is not None
    assert (promised.restore_id, promised.followed, promised.yielded) == ("mine", "twin", True)


def test_only_a_voter_claims_a_quorum_in_its_hello(
    generations: GenerationActions, bench: RaftBench
) -> None:
    assert generations.build_hello().has_quorum
    joins = bench.start("d", members("abc"))
    bench.run(0.3)
    assert joins.has_quorum()
    generations.host.node = joins  # type: ignore[misc]
    assert not generations.build_hello().has_quorum


def test_suspended_node_does_not_count_as_in_a_quorum(
    generations: GenerationActions, bench: RaftBench
) -> None:
    node = generations.host.node = bench.nodes["b"]  # type: ignore[misc]
    generations.refresh_peer_state(5.0)
    assert generations.collect_rule_inputs(5.0).since_quorum_s == 0.0
    node.suspend("there is a newer generation")
    assert node.leader_id is not None
    generations.refresh_peer_state(6.0)
    assert generations.collect_rule_inputs(6.0).since_quorum_s == 1.0


def test_abandoned_commands_include_entries_that_are_only_on_disk(
    generations: GenerationActions, tmp_path: Path
) -> None:
    bench = RaftBench()
    with closing(RaftLog.create(tmp_path / "log")) as log:
        bench.start("a", members("a"), log)
        generations.host = LeaderHost(bench.elect("a"))
        for number in range(10):
            bench.write("a", number)
        bench.run(0.1)
        meet_twin(generations, confirmed=True)
        assert "10 commands: " in operator_decisions.yield_to_generation(generations, 0.0, "n9")
