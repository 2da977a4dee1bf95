"""Rolling deploys on temporary disks end, and each rule that makes them safe is needed."""

from __future__ import annotations

from collections import Counter
from contextlib import closing
from functools import cache
from pathlib import Path

import pytest

from heroctl_core.raft.network.frame_types import APPEND_ENTRIES
from tests.harness.simulation.joins import JoinWorld
from tests.harness.simulation.member import Member
from tests.harness.simulation.simulate import run_joins, run_seeds
from tests.harness.simulation.weakened_joins import JOINS_WITHOUT

pytestmark = pytest.mark.slow

# A seed always gives the same run, so the tests of this module share their runs.
run_once = cache(run_joins)

SEEDS = (2, 5, 6, 10, 18, 19)
# For each rule, the seed at which the search for a failure starts, and the expected violation.
FAILURES = {
    "join-rules": (0, "still joining a cluster that has no quorum"),
    "join-quorum": (0, "still joining a cluster that has no quorum"),
    "join-abandon": (0, "still joining a cluster that has no quorum"),
    "join-founders": (2, "the cluster did not form"),
    "join-entries": (31, "although it has acknowledged an entry"),
    "join-votes": (10, "although it has voted"),
    "join-requery": (17, "abandoned its join of a healthy cluster"),
    "join-hello-age": (39, "still joining a cluster that has no quorum"),
    "join-elections": (0, "elections keep a lost member"),
    "join-contacts": (0, "a live member was replaced"),
    "join-disk-order": (1, "cannot start again"),
}


@pytest.mark.parametrize("seed", SEEDS)
def test_invariants_hold(seed: int) -> None:
    run = run_once(seed)
    assert run.violation is None, run.command()


def test_seeds_exercise_every_kind_of_deploy_and_crash() -> None:
    stats: Counter[str] = Counter()
    for run in map(run_once, SEEDS):
        stats.update(run.stats)
    events = {
        "clusters ended during a join",
        "deploys with a probe",
        "deploys without a probe",
        "first elections interrupted",
        "founders restarted while empty",
        "joins during elections",
        "restarts beside a namesake",
        "survivors that need an operator",
        *(f"crashes at step {step} of becoming empty" for step in (1, 2, 3)),
    }
    assert not {event for event in events if not stats[event]}


def test_seed_is_deterministic() -> None:
    assert run_joins(2).digest == run_once(2).digest


@pytest.mark.parametrize("rule", JOINS_WITHOUT)
def test_removing_a_rule_is_caught(rule: str) -> None:
    start, words = FAILURES[rule]
    runs = run_seeds(range(start, start + 100), rule, world="joins")
    assert any(words in (run.violation or "") for run in runs)


def test_learner_that_gets_only_heartbeats_is_not_promoted(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with closing(JoinWorld(1, tmp_path, faults_stopped=True)) as world:
        members = list(world.members.values())
        for member in members:
            world.boot(member)
        assert world.run_until(lambda: world.checks.has_converged(members), 30)
        joiner, voter, _ = members
        joiner.wipe()
        world.boot(joiner)
        joiner_id = joiner.open_directory.member_id
        send = world.links.send

        def drop_entries(member: Member, target_id: str, frame: list[object]) -> None:
            if target_id == joiner_id and frame[0] == APPEND_ENTRIES:
                frame[5] = []
            send(member, target_id, frame)

        monkeypatch.setattr(world.links, "send", drop_entries)
        node = voter.node
        assert node is not None
        assert world.run_until(lambda: joiner_id in node.configuration.members, 30)
        assert not world.run_until(lambda: joiner_id in node.configuration.voters, 3)
