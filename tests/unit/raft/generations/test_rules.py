"""Table-driven tests for the rules that decide a node's next generation step."""

from __future__ import annotations

import pytest

from heroctl_core.raft.generations.rules import (
    decide_next_step,
)
from tests.harness.raft.generation_cases import (
    BOOTSTRAPPING,
    JOINING,
    LEAVING,
    RESUMING,
    SUPERSEDED,
    A,
    B,
    C,
)
from tests.harness.raft.hellos import hello, situation


@pytest.mark.parametrize("name", BOOTSTRAPPING)
def test_lowest_id_bootstraps_when_all_expected_nodes_are_empty(name: str) -> None:
    inputs, expected = BOOTSTRAPPING[name]
    assert decide_next_step(inputs).kind is expected


def test_initial_members_are_the_nodes_that_were_awaited() -> None:
    assert decide_next_step(situation(A, B, C)).others == (B, C)
    assert decide_next_step(situation(hello("b", expect=1), A, C)).others == ()


@pytest.mark.parametrize("name", JOINING)
def test_empty_node_joins_the_newest_cluster_unless_forked(name: str) -> None:
    inputs, expected = JOINING[name]
    assert decide_next_step(inputs) == expected


@pytest.mark.parametrize("name", SUPERSEDED)
def test_newer_generation_suspends_a_node_without_a_quorum(name: str) -> None:
    inputs, expected = SUPERSEDED[name]
    assert decide_next_step(inputs) == expected


@pytest.mark.parametrize("name", LEAVING)
def test_suspended_node_leaves_when_its_generation_is_not_serving(name: str) -> None:
    """It must have had no quorum for 30 s, and no reachable voter of its generation may serve."""
    inputs, expected = LEAVING[name]
    assert decide_next_step(inputs).kind is expected


@pytest.mark.parametrize("name", RESUMING)
def test_suspended_node_resumes_when_the_cause_is_gone(name: str) -> None:
    """An abandoned or yielding restore must not cost a cluster its nodes."""
    inputs, expected = RESUMING[name]
    assert decide_next_step(inputs).kind is expected
