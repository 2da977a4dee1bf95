"""The pure decisions of an agent: which step comes next, and when an instance is ready."""

from __future__ import annotations

from typing import Any

import pytest

from heroctl_core.orchestration.agent.health import Health, record_check
from heroctl_core.orchestration.agent.orders import Order
from heroctl_core.orchestration.agent.steps import compute_backoff_s, plan_steps, select_retiring
from heroctl_core.orchestration.drivers.interface import Instance, InstanceConfig
from heroctl_core.values.jobs.allocation import Allocation, JobVersion
from heroctl_core.values.jobs.spec import parse_job_spec

OVERLAPS = {"ports": {"http": 80}}
STOPS_FIRST = {"ports": {"http": 80}, "host_ports": {"http": 80}}


def build_instance(keys: dict[str, Any], *, is_running: bool, job: str = "web") -> Instance:
    version = JobVersion(parse_job_spec(job, {"image": "app", **keys}), {})
    return Instance(InstanceConfig("m1", job, version, "127.0.0.1", {}), is_running, 0.0)


def decide(
    wanted: str | None, states: dict[str, str], old: dict[str, Any], new: dict[str, Any]
) -> list[str]:
    """Return the steps for instances that are stopped, running or ready. `old` is stable.

    A hanging instance runs, but has never been ready.
    """
    order = Order("m1", 1, Allocation(1, {"m1": wanted}, stable="old"), "127.0.0.1")
    instances = {
        digest: build_instance(old if digest == "old" else new, is_running=state != "stopped")
        for digest, state in states.items()
    }
    ready = {digest for digest, state in states.items() if state == "ready"}
    retiring = select_retiring(order, instances, ready, ready)
    hanging = {digest for digest, state in states.items() if state == "hanging"}
    return [" ".join(step) for step in plan_steps(order, instances, retiring, hanging)]


@pytest.mark.parametrize(
    ("wanted", "states", "steps"),
    [
        ("new", {"old": "ready"}, ["create new"]),
        ("new", {"old": "ready", "new": "stopped"}, ["start new"]),
        ("new", {"old": "ready", "new": "running"}, []),
        ("new", {"old": "running", "new": "running"}, []),
        ("new", {"old": "ready", "new": "ready"}, ["stop old"]),
        ("new", {"old": "stopped", "new": "ready"}, []),
        ("new", {"old": "stopped", "new": "running"}, []),
        ("new", {"old": "stopped", "new": "hanging"}, ["start old"]),
        ("new", {"old": "stopped"}, ["create new", "start old"]),
        ("new", {"old": "stopped", "other": "ready", "new": "hanging"}, []),
        ("new", {"old": "ready", "bad": "running", "new": "running"}, ["stop bad"]),
        ("old", {"old": "stopped", "new": "ready"}, ["start old"]),
        ("old", {"old": "ready", "new": "stopped"}, ["remove new"]),
        (None, {"old": "stopped", "new": "ready"}, ["stop new", "remove old"]),
    ],
)
def test_overlapping_job_stops_only_after_its_replacement_is_ready(
    wanted: str | None, states: dict[str, str], steps: list[str]
) -> None:
    assert decide(wanted, states, OVERLAPS, OVERLAPS) == steps


@pytest.mark.parametrize("keys", [(STOPS_FIRST, OVERLAPS), (OVERLAPS, STOPS_FIRST), ({}, {})])
def test_job_stops_first_unless_both_versions_may_overlap(keys: Any) -> None:
    assert decide("new", {"old": "ready"}, *keys) == ["create new"]
    assert decide("new", {"old": "ready", "new": "stopped"}, *keys) == ["stop old"]
    assert decide("new", {"old": "stopped", "new": "stopped"}, *keys) == ["start new"]
    assert decide("new", {"old": "stopped", "new": "hanging"}, *keys) == []


def test_backoff_doubles_up_to_a_minute() -> None:
    assert [compute_backoff_s(count) for count in (1, 2, 3, 8, 10**6)] == [0.5, 1, 2, 60, 60]


def test_readiness_needs_a_healthy_period_and_ends_after_three_failures() -> None:
    health = Health()
    readiness = ""
    for now_s, result in enumerate("++-+++--+---+++"):
        health = record_check(health, None if result == "+" else "refused", now_s, 2)
        readiness += "R" if health.is_ready else "."
    assert readiness == ".....RRRRRR...R"


def test_jobs_cannot_name_the_same_volume() -> None:
    first, second = (build_instance({}, is_running=False, job=job).config for job in ("a", "a-b"))
    assert first.get_volume_name("b-c") != second.get_volume_name("c")
