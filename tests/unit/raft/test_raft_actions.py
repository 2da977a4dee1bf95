"""What a node says of itself, and what it takes from others: GenerationActions on a real folder."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import pytest

from heroctl_core.errors import WrongKey
from heroctl_core.raft.datadir.directory import DataDirectory
from heroctl_core.raft.datadir.header import Header
from heroctl_core.raft.generations.actions import GenerationActions
from heroctl_core.raft.generations.neighbours import RaftSettings
from heroctl_core.raft.generations.rules import GenerationStep, RuleInputs, StepKind
from heroctl_core.raft.interface import AdminOperation, Generation
from heroctl_core.raft.members.membership import CERTIFICATE_PREFIX, Configuration, MemberSpec
from heroctl_core.raft.network.authentication import Greeting
from heroctl_core.raft.network.handshake import classify_peer
from heroctl_core.raft.node import RaftNode
from tests.harness.raft_bench import RaftBench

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
    """A host before its node is opened."""

    node: RaftNode | None = None

    def close_generation(self) -> None: ...
    def reopen(self) -> None: ...
    def disconnect_all(self) -> None: ...


@pytest.fixture
def generations(tmp_path: Path) -> Iterator[GenerationActions]:
    """A node that joined the restored generation."""
    folder = DataDirectory.open(tmp_path / "node", node_name="n4", cluster_name="prod")
    folder.adopt_generation(HEADER.to_value())
    settings = RaftSettings("n4", "prod", "key", listen="n4:1")
    yield GenerationActions(NoNode(), folder, settings, "n4:1")
    folder.close()


def meet(generations: GenerationActions, **fields: object) -> None:
    """Another node of the same generation says hello."""
    mine = generations.build_hello()
    fields = {"member_id": "f" * 32, "boot_nonce": "other", "name": "n5", **fields}
    said = replace(mine, **fields)  # type: ignore[arg-type]
    generations.handle_hello(None, said, classify_peer(mine, said), 0.0)


@pytest.mark.parametrize("suspended", [False, True])
def test_what_one_node_knows_to_be_confirmed_is_so_for_all(
    generations: GenerationActions, suspended: bool
) -> None:
    """It is noted durably, and said to the next one; so an operator says it once. One that stands
    aside may be the only one that knows."""
    assert not generations.confirmed and not generations.build_hello().confirmed
    meet(generations, confirmed=False)
    assert not generations.confirmed
    meet(generations, confirmed=True, suspended=suspended)
    assert generations.confirmed and generations.build_hello().confirmed
    assert generations.directory.read_marker("confirmed") is not None


def test_a_node_of_another_generation_confirms_nothing(generations: GenerationActions) -> None:
    """Its parent may well be confirmed itself."""
    meet(generations, confirmed=True, lineage=((1, "first"),))
    meet(generations, confirmed=True, lineage=((1, "first"), (2, "twin")))
    assert not generations.confirmed


def test_a_contested_node_says_so(generations: GenerationActions) -> None:
    """Or the others of its generation would go on without it."""
    assert not generations.build_hello().contested
    generations.contested = "a rival"
    assert generations.build_hello().contested
    assert generations.warnings[0] == "CONTESTED: a rival"


def test_whoever_counts_the_left_is_told(generations: GenerationActions) -> None:
    """A mark that another node shows counts for our parent's voters."""
    for number in ("2", "3"):
        meet(generations, left=((number * 32, "another restore"),))
    assert not generations.confirmed
    meet(generations, left=(("2" * 32, "second"),))
    assert generations.confirmed


def test_a_node_that_takes_part_again_has_a_moment_to_hear_its_leader(
    generations: GenerationActions,
) -> None:
    """Else it would stand aside once more at the first sight of a newer generation."""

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


def test_an_empty_node_with_another_key_stops(tmp_path: Path) -> None:
    """When a cluster that it asked says so, and none that it can join is there."""
    folder = DataDirectory.open(tmp_path / "empty", node_name="n4", cluster_name="prod")
    settings = RaftSettings("n4", "prod", "key", listen="n4:1", peers={"n1": "n1:1"})
    empty = GenerationActions(NoNode(), folder, settings, "n4:1")
    theirs = Greeting("prod", "n1", "other", bytes(32), has_cluster=True)
    empty.handle_key_mismatch(replace(theirs, has_cluster=False))
    with pytest.raises(WrongKey, match="uses the secrets key other, but this node has key"):
        empty.handle_key_mismatch(theirs)
    meet(empty, cluster_id="c" * 32, lineage=((1, "first"),))
    empty.handle_key_mismatch(theirs)
    folder.close()


def test_a_node_without_space_for_its_log_does_nothing(generations: GenerationActions) -> None:
    """It is closed then, and would vote as soon as it is asked."""
    assert generations.directory.header is not None and generations.host.node is None
    folder, settings = generations.directory, generations.settings
    closed = GenerationActions(
        NoNode(), folder, settings, "n4:1", lambda _: GenerationStep(StepKind.VOTE)
    )
    closed.apply_rules(7.0)
    assert not closed.is_startup_check_complete


def test_a_step_that_cannot_be_done_is_no_silence(tmp_path: Path) -> None:
    """An empty folder has no node that could vote: the rules have told something impossible."""
    folder = DataDirectory.open(tmp_path / "empty", node_name="n4", cluster_name="prod")
    settings = RaftSettings("n4", "prod", "key")
    wrong = GenerationActions(
        NoNode(), folder, settings, "n4:1", lambda _: GenerationStep(StepKind.VOTE)
    )
    with pytest.raises(AssertionError, match="cannot be executed"):
        wrong.apply_rules(7.0)
    folder.close()


def test_a_member_with_another_key_goes_on(generations: GenerationActions) -> None:
    """It has data, and others to talk to: the same greeting stops only an empty node."""
    before = generations.build_hello()
    generations.handle_key_mismatch(Greeting("prod", "n1", "other", bytes(32), has_cluster=True))
    assert generations.build_hello() == before
    assert generations.contested is None


def test_whoever_came_in_by_a_revoked_certificate_is_hung_up_on(
    generations: GenerationActions,
) -> None:
    """A second process of the removed machine, that waited for its name. Once: the next certificate
    counts."""
    bench, dropped = RaftBench(), []

    class Serving(NoNode):
        node = bench.start_cluster("abcd")

        def disconnect_member(self, member_id: str) -> None:
            dropped.append(member_id)

    generations.host = Serving()
    meet(generations, name="node-d")
    generations.refresh_peer_state(0.0)
    assert dropped == []
    bench.nodes["a"].admin_requests.submit(AdminOperation.REMOVE, CERTIFICATE_PREFIX + "node-d")
    bench.run(0.3)
    bench.stop("d")
    generations.refresh_peer_state(0.0)
    generations.refresh_peer_state(0.0)
    assert dropped == ["f" * 32]


def test_a_node_that_nobody_can_reach_is_fenced_from_nobody(generations: GenerationActions) -> None:
    """An embedded one without a listener."""
    settings = replace(generations.settings, listen=None)
    assert GenerationActions(NoNode(), generations.directory, settings, "").confirmed


@pytest.mark.parametrize("why", ["join", "left"])
def test_an_empty_folder_that_knows_of_data_founds_nothing(tmp_path: Path, why: str) -> None:
    """Also where one node is enough: its service may always be started with --bootstrap."""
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
