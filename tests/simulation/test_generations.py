"""Simulated restores, returning old nodes, partitions and kills, with and without fencing."""

from __future__ import annotations

import os
import subprocess
import sys
from collections import Counter
from dataclasses import replace
from functools import cache
from pathlib import Path

import pytest

from heroctl_core.raft.network.handshake import PeerClassification, Relation
from tests.harness.simulation.generations import GenerationWorld
from tests.harness.simulation.member import Member
from tests.harness.simulation.simulate import FENCING, main, run_generations, run_seeds

pytestmark = pytest.mark.slow

# A seed always gives the same run, so the tests of this module share their runs.
run_once = cache(run_generations)

SEEDS = 10
# The bug that each seed once revealed.
RECORDED = {
    22: "two confirmed forks, and no way to give one of them up",
    75: "the operator moved a node back and forth between a fork with a quorum and one without",
    192: "a node that only asked to join said that it had a quorum, so no restore was allowed",
    264: "an archive newer than the folder: the child was confirmed by voters of a grandparent",
    5003: "the operator named a fork that the node had not heard of lately, and was refused",
}


@pytest.mark.parametrize("seed", [*range(SEEDS), *RECORDED])
def test_generations_keep_all_invariants(seed: int) -> None:
    """No parent commits after its child is confirmed, and no acknowledged write is lost.

    All nodes converge, with an operator's help where they ask for it.
    """
    run = run_once(seed)
    assert run.violation is None, run.command()


def test_dialing_a_silent_member_again_does_not_count_as_contact(tmp_path: Path) -> None:
    """A voter that accepts connections but cannot dial must still be reported as silent."""
    world = GenerationWorld(1, tmp_path)
    world.faults_stopped = True
    for member in world.members.values():
        world.boot(member)
    assert world.run_until(lambda: world.checks.has_converged(world.running_members), 20.0)
    member, silent, _ = world.running_members
    hello = silent.running.build_hello()
    node = member.node
    assert node is not None and hello.member_id in node.connected
    last_frame_s = node.last_contact_s[hello.member_id]
    later_s = world.now_s + 10
    member.running.handle_hello(silent.address, hello, PeerClassification(Relation.PEER), later_s)
    assert node.last_contact_s[hello.member_id] == last_frame_s
    member.running.handle_hello(None, hello, PeerClassification(Relation.PEER), later_s)
    assert node.last_contact_s[hello.member_id] == later_s
    world.close()


def test_scratch_restore_does_not_change_healthy_clusters_term(tmp_path: Path) -> None:
    world = GenerationWorld(1, tmp_path)
    world.faults_stopped = True
    for member in world.members.values():
        world.boot(member)
    assert world.run_until(lambda: world.checks.has_converged(world.running_members), 20.0)
    three = list(world.running_members)
    world.operator.save()
    scratch = world.members["n4"] = Member(world, "n4", tmp_path / "n4")
    world.links.cut |= {w for m in three for w in ((m.name, "n4"), ("n4", m.name))}
    terms = [m.node.core.term for m in three if m.node is not None]
    world.operator.restore(scratch)
    assert world.run_until(lambda: scratch.node is not None and scratch.node.leading, 10.0)
    world.links.heal()
    assert world.run_until(lambda: scratch.running.contested, 10.0)
    world.run_until(lambda: False, 40.0)
    assert [m.node.core.term for m in three if m.node is not None] == terms
    assert world.run_until(
        lambda: world.checks.has_converged(three), 1.0
    )  # an entry may be under way
    world.close()


def test_older_schema_is_known_before_the_members_first_frame(tmp_path: Path) -> None:
    """Until then, a node assumes the previous release, and could propose too new a command."""
    world = GenerationWorld(1, tmp_path)
    world.faults_stopped = True
    for member in world.members.values():
        world.boot(member)
    assert world.run_until(lambda: world.checks.has_converged(world.running_members), 20.0)
    member, other, _ = world.running_members
    hello = replace(other.running.build_hello(), schema=10)
    member.running.handle_hello(None, hello, PeerClassification(Relation.PEER), world.now_s)
    assert member.node is not None and member.node.get_schema(hello.member_id) == 10
    world.close()


def test_seeds_exercise_restores_and_faults() -> None:
    stats: Counter[str] = Counter()
    for run in map(run_once, range(6)):
        stats.update(run.stats)
    least = {
        "acknowledged": 300,
        "boots": 30,
        "crashes": 10,
        "decisions of an operator": 2,
        "disks lost": 1,
        "kills inside a step": 2,
        "partitions": 30,
        "restores": 8,
        "restores refused": 3,
        "snapshots": 10,
    }
    assert not {what: stats[what] for what, count in least.items() if stats[what] < count}


def test_removing_fencing_is_caught() -> None:
    violations = [
        run.violation or "" for run in run_seeds(range(3, 7), FENCING, world="generations")
    ]
    assert sum("committed" in violation for violation in violations) >= 2


@pytest.mark.long
def test_generation_seed_is_deterministic_across_processes() -> None:
    program = (
        "from tests.harness.simulation.simulate import run_generations\n"
        "print(run_generations(1).digest)"
    )
    digests = {
        subprocess.run(
            [sys.executable, "-c", program],
            env=os.environ | {"PYTHONHASHSEED": hash_seed},
            capture_output=True,
            text=True,
            check=True,
        ).stdout
        for hash_seed in ("1", "2")
    }
    assert len(digests) == 1


def test_command_prints_how_to_repeat_fencing_failure(capsys: pytest.CaptureFixture[str]) -> None:
    broken = next(r for r in run_seeds(range(4), FENCING, world="generations") if r.violation)
    arguments = ["--seeds", "1", "--start", str(broken.seed), "--jobs", "1"]
    assert main([*arguments, "--without", FENCING]) == 1
    assert capsys.readouterr().out.splitlines()[0].endswith(f"| {broken.command(FENCING)}")
    assert main([*arguments, "--generations"]) == 0
    with pytest.raises(SystemExit):
        main([*arguments, "--generations", "--without", "sync"])
