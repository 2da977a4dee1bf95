"""Table-driven tests for the generation rules of starting and restored nodes."""

from __future__ import annotations

from dataclasses import replace

import pytest

from heroctl_core.raft.generations import messages, rules
from heroctl_core.raft.generations.rules import RuleInputs, StepKind, decide_next_step
from tests.harness.raft.generation_cases import (
    BOOTSTRAPPING,
    JOINING,
    LEAVING,
    RESUMING,
    SUPERSEDED,
)
from tests.harness.raft.hellos import G1, G2, G2_TWIN, G3, NEWER, OLD, OLD_SERVING, hello, situation

RESTORED = hello("r", G2)

PARENT = hello("b", G1, has_quorum=True)

CONTEST = {
    "a live quorum of the parent": (situation(RESTORED, PARENT, confirmed=False), StepKind.CONTEST),
    "before voting too": (
        situation(RESTORED, PARENT, confirmed=False, voting=False),
        StepKind.CONTEST,
    ),
    "the parent is confirmed gone": (situation(RESTORED, PARENT, confirmed=True), StepKind.WAIT),
    "the parent's node has no quorum": (
        situation(RESTORED, hello("b", G1), confirmed=False),
        StepKind.WAIT,
    ),
    "it stands aside": (
        situation(RESTORED, replace(PARENT, suspended=True), confirmed=False),
        StepKind.WAIT,
    ),
    "it is the parent's parent": (
        situation(hello("r", G3), PARENT, confirmed=False, parent_voters=frozenset({"x"})),
        StepKind.WAIT,
    ),
    "it is the parent's parent, and what has to be fenced": (
        situation(hello("r", G3), PARENT, confirmed=False, parent_voters=frozenset({"b"})),
        StepKind.CONTEST,
    ),
    "it is the parent's parent, and nobody knows what has to be fenced": (
        situation(hello("r", G3), PARENT, confirmed=False),
        StepKind.CONTEST,
    ),
    "a twin": (situation(RESTORED, hello("t", G2_TWIN), confirmed=False), StepKind.CONTEST),
    "a twin that is contested": (
        situation(RESTORED, hello("t", G2_TWIN, suspended=True, contested=True), confirmed=False),
        StepKind.CONTEST,
    ),
    "a twin that stands aside for another one": (
        situation(RESTORED, hello("t", G2_TWIN, suspended=True), confirmed=False),
        StepKind.WAIT,
    ),
    "a twin said so too long ago": (
        situation(RESTORED, hello("t", G2_TWIN), confirmed=False, age_s=3.1),
        StepKind.WAIT,
    ),
    "a twin of a confirmed one": (situation(RESTORED, hello("t", G2_TWIN)), StepKind.WAIT),
    "a twin's child": (
        situation(hello("r", G3), hello("t", G2_TWIN), confirmed=False),
        StepKind.CONTEST,
    ),
    "we are contested already": (
        situation(hello("r", G2, suspended=True, contested=True), PARENT, confirmed=False),
        StepKind.WAIT,
    ),
    "it said so too long ago": (
        situation(RESTORED, PARENT, confirmed=False, age_s=3.1),
        StepKind.WAIT,
    ),
    "we stand aside already": (
        situation(replace(RESTORED, suspended=True), PARENT, confirmed=False),
        StepKind.CONTEST,
    ),
    "a grandchild exists: it goes first": (
        situation(RESTORED, PARENT, hello("y", G3), confirmed=False),
        StepKind.SUSPEND,
    ),
}


@pytest.mark.parametrize("name", CONTEST)
def test_only_a_live_parent_quorum_or_a_fork_contests(name: str) -> None:
    """And only while the restored generation is unconfirmed."""
    inputs, expected = CONTEST[name]
    assert decide_next_step(inputs).kind is expected


SPLIT = {
    "a parent that was declared destroyed serves": (
        situation(replace(RESTORED, has_quorum=True), PARENT),
        PARENT,
    ),
    "it contests us": (
        situation(replace(RESTORED, has_quorum=True), PARENT, confirmed=False),
        None,
    ),
    "it has no quorum": (situation(replace(RESTORED, has_quorum=True), hello("b", G1)), None),
    "we have none": (situation(RESTORED, PARENT), None),
    "a newer one serves beside us": (
        situation(OLD_SERVING, replace(NEWER, has_quorum=True)),
        replace(NEWER, has_quorum=True),
    ),
    "it yields": (
        situation(OLD_SERVING, replace(NEWER, has_quorum=True, suspended=True)),
        None,
    ),
    "two confirmed forks serve": (
        situation(replace(RESTORED, has_quorum=True), hello("t", G2_TWIN, has_quorum=True)),
        hello("t", G2_TWIN, has_quorum=True),
    ),
}


@pytest.mark.parametrize("name", SPLIT)
def test_split_brain_is_detected_when_both_generations_serve(name: str) -> None:
    inputs, other = SPLIT[name]
    assert rules.find_split_brain_node(inputs) == other


def test_split_brain_of_an_embedded_node_ends_without_a_server() -> None:
    assert "heroctl join" in messages.describe_split_brain(PARENT, is_from_arguments=False)
    assert "heroctl join" not in messages.describe_split_brain(PARENT, is_from_arguments=True)


def starting(**fields: object) -> RuleInputs:
    return situation(OLD, voting=False, **fields)


def restored(**fields: object) -> RuleInputs:
    parent = frozenset({"a", "b", "c"})
    return situation(RESTORED, voting=False, parent_voters=parent, confirmed=False, **fields)


START = {
    "everybody answered or refused": (starting(since_queried_s=0.0), StepKind.VOTE),
    "one is silent": (starting(has_unanswered_queries=True, since_queried_s=4.9), StepKind.WAIT),
    "one is silent for 5 s": (
        starting(has_unanswered_queries=True, since_queried_s=5.0),
        StepKind.VOTE,
    ),
    "a voter of the parent is silent": (
        restored(has_unanswered_queries=True, since_queried_s=1.9),
        StepKind.WAIT,
    ),
    "and for 2 s": (restored(has_unanswered_queries=True, since_queried_s=2.0), StepKind.VOTE),
    "contested before, one is silent": (
        restored(has_unanswered_queries=True, since_queried_s=900.0, was_contested=True),
        StepKind.WAIT,
    ),
    "contested before, all answered": (
        restored(since_queried_s=0.1, was_contested=True),
        StepKind.VOTE,
    ),
    "it votes already": (situation(OLD), StepKind.WAIT),
    "restored into an empty folder, one is silent for 2 s": (
        situation(
            RESTORED,
            voting=False,
            confirmed=False,
            has_unanswered_queries=True,
            since_queried_s=2.0,
        ),
        StepKind.VOTE,
    ),
}


@pytest.mark.parametrize("name", START)
def test_starting_node_queries_its_peers_before_voting(name: str) -> None:
    """It votes when all have responded or time is up. After a conflict it waits without limit."""
    inputs, expected = START[name]
    assert decide_next_step(inputs).kind is expected


REMOVED = {
    "a member says so": (
        situation(OLD, hello("b", G1, removed=((OLD.member_id, 7),))),
        StepKind.REMOVED,
    ),
    "it said so too long ago": (
        situation(OLD, hello("b", G1, removed=((OLD.member_id, 7),)), age_s=3.1),
        StepKind.WAIT,
    ),
    "another one was removed": (situation(OLD, hello("b", G1, removed=(("z", 7),))), StepKind.WAIT),
    "it stands aside, and a newer generation is there": (
        situation(
            replace(OLD, suspended=True),
            hello("b", G1, removed=((OLD.member_id, 7),)),
            hello("d", G2),
        ),
        StepKind.REMOVED,
    ),
    "so does the newer generation that it would join": (
        situation(replace(OLD, suspended=True), hello("d", G2, removed=((OLD.member_id, 0),))),
        StepKind.REMOVED,
    ),
    "a newer generation does, and its own still serves": (
        situation(
            replace(OLD, suspended=True),
            hello("b", G1, has_quorum=True),
            hello("d", G2, removed=((OLD.member_id, 0),)),
        ),
        StepKind.RESUME,
    ),
}


@pytest.mark.parametrize("name", REMOVED)
def test_removed_member_stops(name: str) -> None:
    """The report must come from its own generation or from the one that it would join."""
    inputs, expected = REMOVED[name]
    assert decide_next_step(inputs).kind is expected


JOINER = hello("j", G1)
UNFINISHED = rules.JoinProgress(
    is_member=False, has_entries=False, has_voted=False, has_left_cluster=False, since_leader_s=10.0
)

ABANDONING = {
    "no peer has a quorum": (situation(JOINER, OLD, join=UNFINISHED), StepKind.ABANDON),
    "without recover": (situation(JOINER, OLD), StepKind.WAIT),
    "a peer has a quorum": (situation(JOINER, OLD_SERVING, join=UNFINISHED), StepKind.WAIT),
    "that report is getting old": (
        situation(JOINER, OLD_SERVING, age_s=5.0, join=UNFINISHED),
        StepKind.REQUERY,
    ),
    "that report has expired": (
        situation(JOINER, OLD_SERVING, age_s=10.0, join=UNFINISHED),
        StepKind.ABANDON,
    ),
    "a leader is sending a snapshot": (
        situation(JOINER, join=replace(UNFINISHED, since_leader_s=0.1)),
        StepKind.WAIT,
    ),
    "the election timeout is long": (
        situation(JOINER, join=UNFINISHED, leader_change_grace_s=25.0),
        StepKind.WAIT,
    ),
    **{
        field: (situation(JOINER, join=replace(UNFINISHED, **{field: True})), StepKind.WAIT)
        for field in ("is_member", "has_entries", "has_voted", "has_left_cluster")
    },
}


@pytest.mark.parametrize("name", ABANDONING)
def test_only_a_joiner_without_state_or_quorum_becomes_empty_again(name: str) -> None:
    inputs, expected = ABANDONING[name]
    assert decide_next_step(inputs).kind is expected


def test_tables_cover_every_step_kind() -> None:
    tables = (BOOTSTRAPPING, JOINING, SUPERSEDED, LEAVING, RESUMING, CONTEST, START, REMOVED)
    reached = {decide_next_step(row[0]).kind for table in tables for row in table.values()}
    reached |= {decide_next_step(inputs).kind for inputs, _ in ABANDONING.values()}
    assert reached == set(rules.StepKind)
