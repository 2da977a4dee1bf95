"""Tables of inputs of the generation rules, with the expected decisions."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

from heroctl_core.raft.generations.rules import (
    DepartureRecord,
    GenerationStep,
    RuleInputs,
    StepKind,
)
from heroctl_core.raft.network.handshake import Hello
from tests.harness.raft.hellos import G1, G2, G2_TWIN, G3, NEWER, OLD, OLD_SERVING, hello, situation

A = hello("a")
B = hello("b")
C = hello("c")
BOOTSTRAPPING = {
    "all three are empty and ours is the lowest id": (situation(A, B, C), StepKind.BOOTSTRAP),
    "another one has the lowest id": (situation(B, A, C), StepKind.WAIT),
    "one is missing": (situation(A, B), StepKind.WAIT),
    "a fourth is there": (situation(A, B, C, hello("d")), StepKind.WAIT),
    "one expects another number": (situation(A, B, hello("c", expect=5)), StepKind.WAIT),
    "one that was there is silent since": (situation(A, B, C, age_s=3.1), StepKind.WAIT),
    "what was said is just fresh enough": (situation(A, B, C, age_s=3.0), StepKind.BOOTSTRAP),
    "we never found": (situation(hello("a", expect=0)), StepKind.WAIT),
    "alone, as expected": (situation(hello("a", expect=1)), StepKind.BOOTSTRAP),
    "enough are there, and one that may hold data was just asked": (
        situation(hello("a", expect=1), has_unanswered_queries=True, since_queried_s=4.9),
        StepKind.WAIT,
    ),
    "it did not answer in time": (
        situation(hello("a", expect=1), has_unanswered_queries=True, since_queried_s=5.0),
        StepKind.BOOTSTRAP,
    ),
    "alone, as expected, beside some that wait for more": (
        situation(hello("b", expect=1), A, C),
        StepKind.BOOTSTRAP,
    ),
    "two that would be alone, and ours is the lowest id": (
        situation(hello("a", expect=1), hello("b", expect=1), C),
        StepKind.BOOTSTRAP,
    ),
    "two that would be alone, and the other one has the lowest id": (
        situation(hello("b", expect=1), hello("a", expect=1), C),
        StepKind.WAIT,
    ),
    "one has another key": (situation(A, B, hello("c", key_id="other")), StepKind.WAIT),
    "one has held data before": (situation(A, B, hello("c", left=(("x", "g2"),))), StepKind.WAIT),
    "we have held data before": (situation(hello("a", left=(("x", "g2"),)), B, C), StepKind.WAIT),
    "one belongs to another cluster": (
        situation(A, B, hello("c", cluster_name="dev")),
        StepKind.WAIT,
    ),
}
HOST = hello("b", G1)
HOST_2 = hello("c", G2)
HOST_TWIN = hello("d", G2_TWIN)
JOINING = {
    "a cluster is there": (situation(A, HOST), GenerationStep(StepKind.ADOPT, HOST)),
    "a cluster is there beside enough empty ones": (
        situation(A, B, hello("c"), HOST_2),
        GenerationStep(StepKind.ADOPT, HOST_2),
    ),
    "two of which one continues the other": (
        situation(A, HOST, HOST_2),
        GenerationStep(StepKind.ADOPT, HOST_2),
    ),
    "two that fork": (situation(A, HOST_2, HOST_TWIN), GenerationStep(StepKind.WAIT)),
    "two that fork, and the parent of both": (
        situation(A, HOST, HOST_2, HOST_TWIN),
        GenerationStep(StepKind.WAIT),
    ),
    "it stands aside itself": (
        situation(A, hello("b", G1, suspended=True)),
        GenerationStep(StepKind.WAIT),
    ),
    "it said so too long ago": (situation(A, HOST, age_s=3.1), GenerationStep(StepKind.WAIT)),
    "it presents another key, which the handshake has accepted": (
        situation(A, hello("b", G1, key_id="other")),
        GenerationStep(StepKind.ADOPT, hello("b", G1, key_id="other")),
    ),
    "it has another name": (
        situation(A, hello("b", G1, cluster_name="dev")),
        GenerationStep(StepKind.WAIT),
    ),
    "it is what we left": (
        situation(A, HOST, left=DepartureRecord("first", "second")),
        GenerationStep(StepKind.WAIT),
    ),
    "it is whom we followed": (
        situation(A, HOST, HOST_2, left=DepartureRecord("first", "second")),
        GenerationStep(StepKind.ADOPT, HOST_2),
    ),
    "it continues whom we followed": (
        situation(A, hello("e", G3), left=DepartureRecord("first", "second")),
        GenerationStep(StepKind.ADOPT, hello("e", G3)),
    ),
    "it forks from whom we followed": (
        situation(A, HOST_TWIN, left=DepartureRecord("first", "second")),
        GenerationStep(StepKind.WAIT),
    ),
    "it is what an operator made us give up, beside what we gave it up for": (
        situation(A, HOST, HOST_2, left=DepartureRecord("second", "first", yielded=True)),
        GenerationStep(StepKind.ADOPT, HOST),
    ),
    "an operator chose one of twins": (
        situation(A, HOST, HOST_2, HOST_TWIN, left=DepartureRecord("second", "twin", yielded=True)),
        GenerationStep(StepKind.ADOPT, HOST_TWIN),
    ),
}
OLD_SUSPENDED = replace(OLD, suspended=True)
SUPERSEDED = {
    "we are in no quorum": (situation(OLD, NEWER), GenerationStep(StepKind.SUSPEND, NEWER)),
    "we are in a serving quorum": (
        situation(OLD_SERVING, NEWER, since_quorum_s=0.0),
        GenerationStep(StepKind.WAIT),
    ),
    "our leader was lost a moment ago": (
        situation(OLD, NEWER, since_quorum_s=4.9),
        GenerationStep(StepKind.WAIT),
    ),
    "our quorum was lost for longer than an election takes": (
        situation(OLD, NEWER, since_quorum_s=5.0),
        GenerationStep(StepKind.SUSPEND, NEWER),
    ),
    "we start, and one is silent": (
        situation(OLD, NEWER, voting=False, has_unanswered_queries=True, since_queried_s=4.9),
        GenerationStep(StepKind.WAIT),
    ),
    "we start, and all answered": (
        situation(OLD, NEWER, voting=False, since_queried_s=0.1),
        GenerationStep(StepKind.SUSPEND, NEWER),
    ),
    "we start, and hear our leader": (
        situation(OLD, NEWER, voting=False, since_queried_s=0.1, since_quorum_s=0.0),
        GenerationStep(StepKind.VOTE),
    ),
    "the one that goes further counts": (
        situation(OLD, NEWER, hello("y", G3)),
        GenerationStep(StepKind.SUSPEND, hello("y", G3)),
    ),
    "the newer one stands aside itself": (
        situation(OLD, replace(NEWER, suspended=True)),
        GenerationStep(StepKind.WAIT),
    ),
    "a fork is no newer one": (
        situation(hello("a", G2), hello("z", G2_TWIN)),
        GenerationStep(StepKind.WAIT),
    ),
    "an unconfirmed one of ours is contested": (
        situation(hello("a", G2), hello("b", G2, contested=True, suspended=True), confirmed=False),
        GenerationStep(StepKind.SUSPEND, hello("b", G2, contested=True, suspended=True)),
    ),
    "ours is confirmed, whatever one of us met": (
        situation(hello("a", G2), hello("b", G2, contested=True, suspended=True)),
        GenerationStep(StepKind.WAIT),
    ),
}


def suspended_hello(member_id: str) -> Hello:
    return hello(member_id, G1, suspended=True)


def with_age(age_s: float, mine: Hello, silent: Hello, *others: Hello, **fields: Any) -> RuleInputs:
    """Return rule inputs in which the hello of `silent` is `age_s` old."""
    inputs = situation(mine, silent, *others, **fields)
    return replace(
        inputs,
        observations=(replace(inputs.observations[0], age_s=age_s), *inputs.observations[1:]),
    )


TWIN = hello("y", G2_TWIN)
NEWEST = hello("x", G3)
LEAVING = {
    "a fresh process, alone": (situation(OLD_SUSPENDED, NEWER), StepKind.LEAVE),
    "every reachable voter stands aside too": (
        situation(OLD_SUSPENDED, NEWER, suspended_hello("b"), suspended_hello("c")),
        StepKind.LEAVE,
    ),
    "one voter does not": (
        situation(OLD_SUSPENDED, NEWER, suspended_hello("b"), hello("c", G1)),
        StepKind.WAIT,
    ),
    "one that does not is no voter": (
        situation(OLD_SUSPENDED, NEWER, hello("d", G1)),
        StepKind.LEAVE,
    ),
    "one voter did not, long ago": (
        with_age(3.1, OLD_SUSPENDED, hello("c", G1), NEWER),
        StepKind.LEAVE,
    ),
    "in a quorum 29.9 s ago": (situation(OLD_SUSPENDED, NEWER, since_quorum_s=29.9), StepKind.WAIT),
    "in a quorum 30 s ago": (situation(OLD_SUSPENDED, NEWER, since_quorum_s=30.0), StepKind.LEAVE),
    "the newer one is silent": (situation(OLD_SUSPENDED, NEWER, age_s=3.1), StepKind.WAIT),
    "we are contested ourselves, by an older one": (
        situation(replace(OLD_SUSPENDED, contested=True), NEWER),
        StepKind.LEAVE,
    ),
    "two newer ones that fork": (situation(OLD_SUSPENDED, NEWER, TWIN), StepKind.WAIT),
    "a newer one and its own parent": (situation(OLD_SUSPENDED, NEWER, NEWEST), StepKind.LEAVE),
    "not all were heard yet": (
        situation(OLD_SUSPENDED, NEWER, has_unanswered_queries=True, since_queried_s=4.9),
        StepKind.WAIT,
    ),
    "not all can be heard": (
        situation(OLD_SUSPENDED, NEWER, has_unanswered_queries=True, since_queried_s=5.0),
        StepKind.LEAVE,
    ),
}
SERVES = hello("b", G1, has_quorum=True)
RESUMING = {
    "nobody newer is there": (situation(OLD_SUSPENDED), StepKind.RESUME),
    "the newer one is silent for half a minute": (
        situation(OLD_SUSPENDED, NEWER, age_s=30.1),
        StepKind.RESUME,
    ),
    "the newer one is silent for less": (
        situation(OLD_SUSPENDED, NEWER, age_s=30.0),
        StepKind.WAIT,
    ),
    "the newer one is contested": (
        situation(OLD_SUSPENDED, replace(NEWER, suspended=True, contested=True)),
        StepKind.RESUME,
    ),
    "our generation serves without us": (situation(OLD_SUSPENDED, NEWER, SERVES), StepKind.RESUME),
    "it said so too long ago": (with_age(3.1, OLD_SUSPENDED, SERVES, NEWER), StepKind.LEAVE),
    "it stands aside too": (
        situation(OLD_SUSPENDED, NEWER, replace(SERVES, suspended=True)),
        StepKind.LEAVE,
    ),
    "one of ours is contested": (
        situation(
            hello("a", G2, suspended=True),
            hello("b", G2, contested=True, suspended=True),
            confirmed=False,
        ),
        StepKind.WAIT,
    ),
    "one of ours was contested": (
        situation(hello("a", G2, suspended=True), hello("b", G2), confirmed=False),
        StepKind.RESUME,
    ),
    "we are contested": (situation(replace(OLD_SUSPENDED, contested=True)), StepKind.WAIT),
}
