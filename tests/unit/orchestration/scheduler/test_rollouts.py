"""Rollouts while a machine or a proxy is gone for good, their deadlines, and stalled jobs."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast

import pytest

from heroctl_core import Context, limits
from heroctl_core.alerts.facts import AlertFacts
from heroctl_core.alerts.rules import evaluate_rules
from heroctl_core.values.jobs.allocation import DRAINS_PREFIX
from heroctl_core.values.jobs.proxy_record import PROXIES_PREFIX, ProxyRecord, RouteFailure
from heroctl_core.values.jobs.status import JobStatus
from tests.harness.node_kinds import real_node_only
from tests.harness.simulation.agents import SimulatedFleet, open_fleet

pytestmark = pytest.mark.slow

STALL_S = 335  # the default deadline_s + drain_s + stop_s
UNREADY = {"is_ready": False, "endpoints": ()}
LARGE_ENV = {"SETTINGS": "x" * 100_000, "ON": "b"}


@pytest.fixture
def fleet(node_kind: str, tmp_path: Path) -> Iterator[SimulatedFleet]:
    with open_fleet(node_kind, tmp_path) as fleet:
        yield fleet


def deploy(fleet: SimulatedFleet, image: str = "v1", **keys: Any) -> list[str]:
    fleet.put("web", image, **keys)
    return fleet.settle()


def advance(fleet: SimulatedFleet, seconds: float = 0) -> JobStatus:
    fleet.now_s += seconds
    fleet.settle()
    return fleet.read_status("web")


def report(fleet: SimulatedFleet, image: str, **fields: Any) -> JobStatus:
    """Make every agent report these fields while it is ordered to run `image`."""
    for agent in fleet.agents.values():
        agent.overrides[image] = fields
    return advance(fleet)


def register_proxy(fleet: SimulatedFleet, name: str = "edge", **fields: Any) -> None:
    """Register a proxy that confirms the present state, and then stays silent."""
    fleet.cp.ingress.put("web", host="web.test", job="web", port=80)
    fleet.cp.settings.put(PROXIES_PREFIX + name, ProxyRecord(fleet.cp.revision, **fields).to_json())
    fleet.settle()


@pytest.mark.parametrize("lost", ["a", "ab"])
@pytest.mark.parametrize(
    "keys", [{"replicas": 3}, {"machines": [*"abc"]}, {"replicas": 3, "ports": {}}]
)
def test_lost_machines_do_not_block_an_update_of_the_others(
    fleet: SimulatedFleet, keys: dict[str, Any], lost: str
) -> None:
    deploy(fleet, **keys)
    fleet.disconnect(*lost)
    deploy(fleet, "v2", **keys)
    assert fleet.find_images("web") == {name: "v1" if name in lost else "v2" for name in "abc"}
    status = advance(fleet, STALL_S)
    assert status.is_stalled and "heroctl node delete a" in status.message
    fleet.cp.nodes.delete("a")
    assert "start web v3 on c" in deploy(fleet, "v3", **keys)


def test_shortage_protects_the_replica_of_a_silent_machine(fleet: SimulatedFleet) -> None:
    deploy(fleet, machines=["a", "b"])
    fleet.disconnect("b")
    assert deploy(fleet, "v2", machines=["a", "typo"]) == []
    assert "heroctl agent token typo" in advance(fleet).message


def test_shortage_does_not_protect_a_job_that_serves_nowhere(fleet: SimulatedFleet) -> None:
    deploy(fleet, "hang", machines=["a", "b"])
    assert deploy(fleet, "v2", machines=["typo"]) == []
    assert "start web v2 on a" in deploy(fleet, "v2", machines=["a", "typo"])


def test_fewer_replicas_keep_the_surviving_machine(fleet: SimulatedFleet) -> None:
    deploy(fleet, "hang", replicas=2, ports={})
    fleet.disconnect("a")
    assert deploy(fleet, "v2", ports={}) == ["stop web hang on b", "start web v2 on b"]


def test_drain_keeps_a_last_resort_until_it_is_replaced(fleet: SimulatedFleet) -> None:
    deploy(fleet)
    report(fleet, "v1", lapsed=((80, 20_000),), **UNREADY)
    fleet.cp.settings.put(DRAINS_PREFIX + "a", True)
    assert fleet.settle() == ["start web v1 on b"]


def test_dead_proxy_delays_only_the_replacement_of_ready_replicas(fleet: SimulatedFleet) -> None:
    deploy(fleet, replicas=2)
    register_proxy(fleet)
    report(fleet, "v1", **UNREADY)
    deploy(fleet, "v2", replicas=2)
    status = advance(fleet, 10 * STALL_S)
    assert fleet.find_images("web") == {"a": "v2", "b": "v2"}
    assert (status.state, status.is_stalled) == ("rolling", True)
    (alert,) = evaluate_rules(AlertFacts(now_ms=10**6, since_ms=0, node="n", jobs={"web": status}))
    assert alert.name == "job_stalled" and alert.text.endswith("heroctl ingress forget edge")
    assert deploy(fleet, "v3", replicas=2) == []
    change: Any = SimpleNamespace(name=PROXIES_PREFIX + "edge", action="delete")
    assert fleet.scheduler._map_proxy_change(change) == ["web"]  # A stalled job has no timer.
    fleet.cp.settings.delete(PROXIES_PREFIX + "edge")
    status = advance(fleet)
    assert (status.state, status.is_stalled) == ("stable", False)


def test_only_a_proxy_that_stays_silent_is_to_be_forgotten(fleet: SimulatedFleet) -> None:
    deploy(fleet)
    register_proxy(fleet)
    fleet.cp.ingress.put("www", host="www.test", job="web", port=80)
    again_s = fleet.scheduler.reconcile("web", Context(cast("Any", fleet.cp), None, 0))
    assert fleet.read_status("web").message == "proxy edge has not confirmed the change on a"
    assert again_s == 3 and advance(fleet, 3).message.endswith("heroctl ingress forget edge")


def test_silent_proxies_are_named_together(fleet: SimulatedFleet) -> None:
    deploy(fleet)
    register_proxy(fleet)
    register_proxy(fleet, "spare")
    fleet.cp.ingress.put("www", host="www.test", job="web", port=80)
    assert advance(fleet).message.startswith("proxies edge, spare have not confirmed")


def test_proxy_with_an_error_is_to_be_forgotten_only_after_a_stall(fleet: SimulatedFleet) -> None:
    deploy(fleet)
    register_proxy(fleet, error="the reload failed")
    deploy(fleet, "v2")
    assert advance(fleet, 10).message == "proxy edge: the reload failed"
    assert advance(fleet, STALL_S).message.endswith("heroctl ingress forget edge")


def test_proxy_that_cannot_reach_the_new_replica_fails_the_rollout(fleet: SimulatedFleet) -> None:
    deploy(fleet)
    register_proxy(fleet)
    report(fleet, "v2", endpoints=((80, 20_001),))
    deploy(fleet, "v2")
    register_proxy(fleet, "spare", routes={"web": RouteFailure("web", "refused", True, ("a",))})
    assert "within 300 s: proxy spare: route web: refused" in advance(fleet, 300).message
    assert fleet.find_images("web") == {"a": "v1"}


@real_node_only
def test_every_proxy_that_a_restore_brings_back_is_named(fleet: SimulatedFleet) -> None:
    deploy(fleet)
    register_proxy(fleet, "broken", error="the reload failed")
    register_proxy(fleet)
    fleet.save()
    for name in ("broken", "edge"):
        fleet.cp.settings.delete(PROXIES_PREFIX + name)
    fleet.restore()
    deploy(fleet, "v2")
    status = advance(fleet, STALL_S)
    for name in ("broken", "edge"):
        assert status.is_stalled and f"heroctl ingress forget {name}" in status.message
        fleet.cp.settings.delete(PROXIES_PREFIX + name)
    assert advance(fleet).state == "stable"


@real_node_only
def test_released_job_is_stable_only_once_the_proxy_has_its_allocation(
    fleet: SimulatedFleet,
) -> None:
    """The proxy may have missed the placement before the restore, and so ignore the report."""
    deploy(fleet)
    fleet.save()
    fleet.restore()
    fleet.settle()
    register_proxy(fleet)

    fleet.put("web")
    fleet.schedule()
    assert fleet.read_status("web").state == "waiting"
    fleet.schedule()
    assert "proxy edge has not confirmed" in fleet.read_status("web").message
    fleet.replace_scheduler()
    fleet.schedule()
    assert "proxy edge has not confirmed" in fleet.read_status("web").message

    register_proxy(fleet)
    assert fleet.read_status("web").state == "stable"


def test_slow_pulls_stops_and_starts_neither_fail_nor_stall(fleet: SimulatedFleet) -> None:
    keys: dict[str, Any] = {"ports": {}, "update": {"stop_s": 600}}
    deploy(fleet, **keys)
    report(fleet, "v2", **UNREADY)
    deploy(fleet, "v2", **keys)
    for is_stopping, seconds in ((False, 280), (True, 1200), (False, 280)):
        report(fleet, "v2", is_stopping=is_stopping, **UNREADY)
        status = advance(fleet, seconds)
        assert (status.state, status.is_stalled) == ("rolling", False)
    assert advance(fleet, 20).state == "failed"


def test_order_that_is_never_taken_stalls_instead_of_failing(fleet: SimulatedFleet) -> None:
    deploy(fleet)
    fleet.agents["a"].is_connected = False
    deploy(fleet, "v2")
    status = advance(fleet, STALL_S)
    assert (status.state, status.is_stalled) == ("rolling", True)
    assert "the agent on a has not carried out its order" in status.message


def test_first_version_may_exit_until_its_deadline(fleet: SimulatedFleet) -> None:
    deploy(fleet, "crash")
    status = advance(fleet, 280)
    assert status.state == "rolling" and "heroctl job logs web" in status.message
    assert "not ready on a within 300 s: exit code 1" in advance(fleet, 20).message


def test_three_failed_launches_fail_even_a_first_version(fleet: SimulatedFleet) -> None:
    deploy(fleet, "hang")
    assert report(fleet, "hang", failures=3).state == "failed"


@real_node_only
def test_exits_count_only_a_minute_after_a_change_of_secrets(fleet: SimulatedFleet) -> None:
    fleet.cp.secrets.put("key", "old", metadata={"jobs": "web"})
    deploy(fleet, secrets={"KEY": "key"})
    deploy(fleet, "crash", secrets={"KEY": "key"})
    assert advance(fleet).state == "failed"
    fleet.cp.secrets.put("key", "new", metadata={"jobs": "web"})
    fleet.settle()
    advance(fleet, 45)
    assert report(fleet, "crash", restarts=9).state == "rolling"
    assert advance(fleet, 15).state == "rolling"  # It has been running since then.
    assert report(fleet, "crash", restarts=10).state == "failed"
    assert fleet.find_images("web") == {"a": "v1"}


def test_stall_outlasts_puts_flapping_and_a_new_scheduler(fleet: SimulatedFleet) -> None:
    fleet.cp.settings.put(DRAINS_PREFIX + "a", True)
    deploy(fleet, replicas=3)
    assert not advance(fleet, STALL_S - 20).is_stalled
    again_s = fleet.scheduler.reconcile("web", Context(cast("Any", fleet.cp), None, 0))
    assert again_s and again_s <= 20
    report(fleet, "v1", **UNREADY)
    report(fleet, "v1")
    deploy(fleet, replicas=3)
    assert advance(fleet, 20).is_stalled
    fleet.replace_scheduler()
    status = advance(fleet)
    assert status.is_stalled and status.message.endswith("heroctl node drain a --undo")
    fleet.cp.settings.delete(DRAINS_PREFIX + "a")
    assert not advance(fleet).is_stalled and not advance(fleet, 10**7).is_stalled


def test_blocked_job_stalls_after_its_own_deadline(fleet: SimulatedFleet) -> None:
    deploy(fleet, secrets={"KEY": "key"}, update={"deadline_s": 20})
    status = advance(fleet, 55)
    assert status.is_stalled and "heroctl secret put key --from-file -" in status.message


def test_large_job_is_updated_and_rolled_back_one_machine_at_a_time(fleet: SimulatedFleet) -> None:
    deploy(fleet, replicas=2, env=LARGE_ENV)
    fleet.replace_scheduler()
    events = deploy(fleet, "crash", replicas=2, env=LARGE_ENV)
    assert events[1::2] == [
        *("start web crash on a", "start web crash on b", "start web v1 on b", "start web v1 on a")
    ]
    fleet.replace_scheduler()
    assert fleet.settle() == [] and advance(fleet).state == "failed"
    events = deploy(fleet, "v2", replicas=2, env={"SETTINGS": "y" * 190_000})
    assert events[1::2] == ["start web v2 on a", "start web v2 on b"]
    assert advance(fleet).state == "stable"


def test_new_scheduler_stops_the_failed_rollout_of_a_large_job(fleet: SimulatedFleet) -> None:
    deploy(fleet, replicas=2, env=LARGE_ENV)
    deploy(fleet, "hang", replicas=2, env=LARGE_ENV)
    fleet.replace_scheduler()
    fleet.settle()
    assert advance(fleet, 300).state == "failed"
    assert fleet.find_images("web") == {"a": "hang", "b": "v1"}
    assert deploy(fleet, replicas=2, env=LARGE_ENV) == ["stop web hang on a", "start web v1 on a"]


def test_health_check_of_a_large_job_can_change(fleet: SimulatedFleet) -> None:
    fleet.agents["a"].keys = ("run_by", "image", "ports", "env", "health", "health.port")
    deploy(fleet, env=LARGE_ENV)
    assert deploy(fleet, env=LARGE_ENV, health={"port": "http"}) == []
    assert fleet.agents["a"].running["web"].spec.health and advance(fleet).state == "stable"


@real_node_only
def test_spec_that_fits_no_allocation_replaces_nothing(fleet: SimulatedFleet) -> None:
    deploy(fleet)
    secrets = {letter.upper(): letter * 100 for letter in "abcdefghij"}
    for name in secrets.values():  # An allocation has each of these names twice.
        fleet.cp.secrets.put(name, "value", metadata={"jobs": "web"})
    env = {"SETTINGS": "x" * (limits.ROW_BYTES - 2000)}
    assert deploy(fleet, "v2", env=env, secrets=secrets) == []
    assert "too large" in advance(fleet).message
