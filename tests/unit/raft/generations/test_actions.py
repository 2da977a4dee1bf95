"""Tests for GenerationActions on a real data directory."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import pytest

from heroctl_core.errors import WrongKey
from heroctl_core.raft.consensus.node import RaftNode
from heroctl_core.raft.datadir.directory import DataDirectory
from heroctl_core.raft.datadir.header import Header
from heroctl_core.raft.generations.actions import GenerationActions
from heroctl_core.raft.generations.neighbours import RaftSettings
from heroctl_core.raft.generations.rules import GenerationStep, RuleInputs, StepKind
from heroctl_core.raft.interface import AdminOperation, Generation
from heroctl_core.raft.members.membership import CERTIFICATE_PREFIX, Configuration, MemberSpec
from heroctl_core.raft.network.authentication import Greeting
from heroctl_core.raft.network.handshake import classify_peer
from tests.harness.in_memory.raft_bench import RaftBench

PARENT = Configuration({f"{n}" * 32: MemberSpec(f"n{n}", f"n{n}:1", voter=True) for n in (1, 2, 3)})
HEADER = Header(
    "c" * 32,
    "prod",
    (Generation(1, "first"), Generation(2, "second")),
    Configuration({"1" * 32: MemberSpec("n1", "n1:1", voter=True)}),
    "restore",
    "2026-01-01T00:00:00Z",
    parent=PARENT,
)


class NoNode:
    """A host whose node is not open yet."""

    node: RaftNode | None = None

    def close_generation(self) -> None: ...
    def reopen(self) -> None: ...
    def disconnect_all(self) -> None: ...


@pytest.fixture
def generations(tmp_path: Path) -> Iterator[GenerationActions]:
    """Return the actions of a node that joined the restored generation."""
    folder = DataDirectory.open(tmp_path / "node", node_name="n4", cluster_name="prod")
    folder.adopt_generation(HEADER.to_value())
    settings = RaftSettings("n4", "prod", "key", listen="n4:1")
    yield GenerationActions(NoNode(), folder, settings, "n4:1")
    folder.close()


def receive_hello(generations: GenerationActions, **fields: object) -> None:
    """Deliver a hello from another node of the same generation."""
    mine = generations.build_hello()
    fields = {"member_id": "f" * 32, "boot_nonce": "other", "name": "n5", **fields}
    peer_hello = replace(mine, **fields)  # type: ignore[arg-type]
    generations.handle_hello(None, peer_hello, classify_peer(mine, peer_hello), 0.0)


@pytest.mark.parametrize("suspended", [False, True])
def test_confirmation_is_persisted_and_passed_on(
    generations: GenerationActions, suspended: bool
) -> None:
    """An operator confirms only once, and a suspended node may be the only one that knows."""
    assert not generations.confirmed and not generations.build_hello().confirmed
    receive_hello(generations, confirmed=False)
    assert not generations.confirmed
    receive_hello(generations, confirmed=True, suspended=suspended)
    assert generations.confirmed and generations.build_hello().confirmed
    assert generations.directory.read_marker("confirmed") is not None


def test_confirmation_of_another_generation_is_ignored(generations: GenerationActions) -> None:
    receive_hello(generations, confirmed=True, lineage=((1, "first"),))
    receive_hello(generations, confirmed=True, lineage=((1, "first"), (2, "twin")))
    assert not generations.confirmed


def test_contested_node_reports_it_in_its_hello(generations: GenerationActions) -> None:
    """Otherwise the rest of its generation would continue without it."""
    assert not generations.build_hello().contested
    generations.contested = "a rival"
    assert generations.build_hello().contested
    assert generations.warnings[0] == "CONTESTED: a rival"


def test_departures_reported_by_peers_confirm_the_generation(
    generations: GenerationActions,
) -> None:
    for number in ("2", "3"):
        receive_hello(generations, left=((number * 32, "another restore"),))
    assert not generations.confirmed
    receive_hello(generations, left=(("2" * 32, "second"),))
    assert generations.confirmed


def test_resumed_node_gets_a_grace_period_to_hear_its_leader(
    generations: GenerationActions,
) -> None:
    """Otherwise it would suspend itself again as soon as it sees a newer generation."""

    class Opening(NoNode):
        def reopen(self) -> None:
            again.start_peer_check(7.0)

    def decide(_: RuleInputs) -> GenerationStep:
        return GenerationStep(StepKind.RESUME)

    again = GenerationActions(
        Opening(), generations.directory, generations.settings, "n4:1", decide
    )
    again.apply_rules(7.0)
    assert again.collect_rule_inputs(7.0).since_quorum_s == 0.0


def test_empty_node_with_wrong_key_stops_unless_it_can_join(tmp_path: Path) -> None:
    folder = DataDirectory.open(tmp_path / "empty", node_name="n4", cluster_name="prod")
    settings = RaftSettings("n4", "prod", "key", listen="n4:1", peers={"n1": "n1:1"})
    empty = GenerationActions(NoNode(), folder, settings, "n4:1")
    theirs = Greeting("prod", "n1", "other", bytes(32), has_cluster=True)
    empty.handle_key_mismatch(replace(theirs, has_cluster=False))
    with pytest.raises(WrongKey, match="uses key other, but this node has key"):
        empty.handle_key_mismatch(theirs)
    receive_hello(empty, cluster_id="c" * 32, lineage=((1, "first"),))
    empty.handle_key_mismatch(theirs)
    folder.close()


def test_node_closed_by_a_full_disk_takes_no_step(generations: GenerationActions) -> None:
    assert generations.directory.header is not None and generations.host.node is None
    folder = generations.directory
    settings = generations.settings
    closed = GenerationActions(
        NoNode(), folder, settings, "n4:1", lambda _: GenerationStep(StepKind.VOTE)
    )
    closed.apply_rules(7.0)
    assert not closed.is_startup_check_complete


def test_impossible_step_raises_an_assertion_error(tmp_path: Path) -> None:
    folder = DataDirectory.open(tmp_path / "empty", node_name="n4", cluster_name="prod")
    settings = RaftSettings("n4", "prod", "key")
    wrong = GenerationActions(
        NoNode(), folder, settings, "n4:1", lambda _: GenerationStep(StepKind.VOTE)
    )
    with pytest.raises(AssertionError, match="cannot be executed"):
        wrong.apply_rules(7.0)
    folder.close()


def test_member_ignores_a_peer_with_another_key(generations: GenerationActions) -> None:
    before = generations.build_hello()
    generations.handle_key_mismatch(Greeting("prod", "n1", "other", bytes(32), has_cluster=True))
    assert generations.build_hello() == before
    assert generations.contested is None


def test_peer_with_revoked_certificate_is_disconnected_once(
    generations: GenerationActions,
) -> None:
    bench = RaftBench()
    dropped = []

    class Serving(NoNode):
        node = bench.start_cluster("abcd")

        def disconnect_member(self, member_id: str) -> None:
            dropped.append(member_id)

    generations.host = Serving()
    receive_hello(generations, name="node-d")
    generations.refresh_peer_state(0.0)
    assert dropped == []
    bench.nodes["a"].admin_requests.submit(AdminOperation.REMOVE, CERTIFICATE_PREFIX + "node-d")
    bench.run(0.3)
    bench.stop("d")
    generations.refresh_peer_state(0.0)
    generations.refresh_peer_state(0.0)
    assert dropped == ["f" * 32]


def test_node_without_a_listener_is_always_confirmed(generations: GenerationActions) -> None:
    settings = replace(generations.settings, listen=None)
    assert GenerationActions(NoNode(), generations.directory, settings, "").confirmed


@pytest.mark.parametrize("why", ["join", "left"])
def test_empty_node_that_joined_or_left_does_not_bootstrap(tmp_path: Path, why: str) -> None:
    """This includes single-node clusters, whose service may always pass --bootstrap."""
    folder = DataDirectory.open(tmp_path / "node", node_name="n4", cluster_name="prod")
    settings = RaftSettings("n4", "prod", "key", listen="n4:1", expect=1)
    assert GenerationActions(NoNode(), folder, settings, "n4:1").bootstraps_alone
    if why == "join":
        folder.set_join_address("n1:1")
    else:
        folder.write_marker("left", {"member_id": "1" * 32, "restore_id": "second"})
    actions = GenerationActions(NoNode(), folder, settings, "n4:1")
    folder.close()
    assert not actions.bootstraps_alone and actions.build_hello().expect == 0
