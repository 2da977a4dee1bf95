"""`job wait` and `apply --wait`. Between two polls, the fleet advances by a simulated second."""

from __future__ import annotations

import json
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from heroctl_cli.cluster import heartbeats
from heroctl_cli.commands import job_wait
from heroctl_core import Context, Node
from tests.harness.cli.results import Cli, CommandResult
from tests.harness.simulation.agents import SimulatedFleet, open_fleet


@pytest.fixture
def fleet(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[SimulatedFleet]:
    def add_heartbeats(nodes: list[Node], _: str) -> list[Node]:
        for node in nodes:
            if fleet.agents[node.name].is_connected:
                seen_ms[node.name] = int(fleet.now_s * 1000)
        return [replace(node, seen_ms=seen_ms.get(node.name)) for node in nodes]

    seen_ms: dict[str, int] = {}
    with open_fleet("memory", tmp_path) as fleet:
        monkeypatch.setenv("HEROCTL_DATA_DIR", str(tmp_path / "node"))
        monkeypatch.setattr(fleet.cp.nodes, "_add_unstored_fields", add_heartbeats)
        clock = SimpleNamespace(monotonic=lambda: fleet.now_s, sleep=lambda _: fleet.step())
        for module in (job_wait, heartbeats):
            monkeypatch.setattr(module, "time", clock)
        yield fleet


def build_job(name: str, image: str = "v1", **keys: Any) -> dict[str, Any]:
    return {"kind": "job", "name": name, "spec": {"run_by": "heroctl", "image": image, **keys}}


def apply(cli: Cli, documents: list[dict[str, Any]], *options: str) -> CommandResult:
    return cli("apply", "-f", "-", "--wait", *options, stdin=json.dumps(documents))


def report(fleet: SimulatedFleet, **fields: Any) -> None:
    """Let machine a report these fields for job web, and nothing afterwards."""
    status = json.loads(json.dumps(fleet.cp.nodes.get("a").status))
    status["jobs"]["web"] |= fields
    fleet.cp.nodes.put_status("a", status)
    fleet.agents["a"].report = lambda _: None


def test_apply_waits_for_changed_and_unchanged_jobs(cli: Cli, fleet: SimulatedFleet) -> None:
    fleet.cp.jobs.put("db", build_job("db")["spec"])
    fleet.put("unrelated", "hang")
    done = apply(cli, [build_job("db"), build_job("web"), build_job("stored", run_by="nomad")])
    assert done.code == 0 and "unchanged: 1 job" in done.out and "job web: rolling" in done.err
    assert "job db: stable" in done.out and "job web: stable" in done.out


def test_apply_reports_a_failure_while_another_job_waits(cli: Cli, fleet: SimulatedFleet) -> None:
    fleet.put("web")
    fleet.settle()
    done = apply(cli, [build_job("slow", "hang"), build_job("web", "crash")], "--timeout=20")
    assert done.code == 1 and "the rollout of job web failed" in done.err
    assert "heroctl job revert web" in done.err


@pytest.mark.parametrize(("image", "code"), [("v1", 0), ("hang", 1)])
def test_apply_prints_one_json_document_and_has_one_timeout(
    cli: Cli, fleet: SimulatedFleet, image: str, code: int
) -> None:
    done = apply(cli, [build_job("db", image), build_job("web", image)], "-ojson", "--timeout=4")
    assert (done.code, len(json.loads(done.out)["changes"])) == (code, 2) and fleet.now_s <= 4
    if code:
        message = json.loads(done.err.splitlines()[-1])["message"]
        assert message.startswith("job db is not stable after 4 s: rolling") and "web" in message


@pytest.mark.parametrize(
    ("change", "code"),
    [
        pytest.param({"image": "v1"}, 1, id="reverted"),
        pytest.param({"env": {"RELEASE": "3"}}, 1, id="another deployment"),
        pytest.param({"replicas": 2}, 0, id="scaled"),
        pytest.param({"env": {"HEROCTL_RESTARTED_AT": "noon"}}, 0, id="restarted"),
    ],
)
def test_apply_fails_only_if_a_concurrent_change_replaces_its_version(
    cli: Cli,
    fleet: SimulatedFleet,
    monkeypatch: pytest.MonkeyPatch,
    change: dict[str, Any],
    code: int,
) -> None:
    def change_job() -> None:
        fleet.cp.jobs.put("web", job["spec"] | change)
        monkeypatch.setattr(fleet, "step", step)

    job = build_job("web", "v2")
    step = fleet.step
    monkeypatch.setattr(fleet, "step", change_job)
    done = apply(cli, [job], "--timeout=20")
    assert (done.code, "no longer matches the files" in done.err) == (code, bool(code))


def test_apply_waits_neither_in_a_dry_run_nor_without_jobs(cli: Cli, fleet: SimulatedFleet) -> None:
    assert apply(cli, [build_job("web")], "--dry-run").code == 0
    done = apply(cli, [{"kind": "setting", "name": "color", "value": "red"}])
    assert done.code == 0 and "nothing to wait for" in done.err
    assert cli("apply", "-f", "-", "--timeout=5", stdin=json.dumps(build_job("web"))).code == 2
    assert (fleet.now_s, fleet.cp.jobs.list()) == (0, [])


def test_only_apply_ignores_a_drained_machine(cli: Cli, fleet: SimulatedFleet) -> None:
    fleet.put("web", replicas=3)
    fleet.settle()
    cli("node", "drain", "a")
    fleet.settle()
    fleet.disconnect("a")  # It is switched off for the maintenance.
    jobs = [build_job("web", "v2", replicas=3)]
    assert "except on drained machines: a" in apply(cli, jobs, "--timeout=20").err
    assert fleet.find_images("web") == {"b": "v2", "c": "v2"}
    done = cli("job", "wait", "web", "--timeout=1")
    assert done.code == 1 and "heroctl node drain a --undo" in done.err
    cli("node", "drain", "a", "--undo")  # The scheduler has not seen this when the wait begins.
    assert apply(cli, jobs, "--timeout=1").code == 1


@pytest.mark.parametrize(
    ("replicas", "drained", "lost"), [(4, "a", ""), (3, "abc", ""), (3, "a", "b")]
)
def test_drain_excuses_no_other_shortage(
    cli: Cli, fleet: SimulatedFleet, replicas: int, drained: str, lost: str
) -> None:
    job = build_job("web", replicas=replicas)
    fleet.cp.jobs.put("web", job["spec"])
    fleet.settle()
    for name in drained:
        cli("node", "drain", name)
    fleet.disconnect(*lost)
    fleet.settle()
    assert apply(cli, [job], "--timeout=1").code == 1


@pytest.mark.parametrize("is_from_0_7_0", [False, True])
def test_wait_needs_a_new_heartbeat_from_each_replica(
    cli: Cli, fleet: SimulatedFleet, is_from_0_7_0: bool
) -> None:
    fleet.put("web", replicas=2)
    fleet.settle()
    if is_from_0_7_0:
        status = dict(fleet.cp.jobs.get("web").status or {})
        status["machines"] = dict.fromkeys(
            status.pop("ready_on"), f"{status['version']} ready (1 restart)"
        )
        fleet.cp.jobs.put_status("web", status)
        fleet.scheduler.list_jobs = list
    fleet.agents["b"].is_connected = fleet.agents["c"].is_connected = False
    done = cli("job", "wait", "web", "--timeout=15")
    assert done.code == 1 and "after 15 s: waiting for a heartbeat from b\n" in done.err
    done = cli("job", "wait", "web", "--timeout=14")
    assert done.code == 0 and "heartbeats were not checked" in done.err
    fleet.agents["b"].is_connected = True
    done = cli("job", "wait", "web", "--timeout=15")
    assert done.code == 0 and "not checked" not in done.err


def test_wait_believes_a_report_that_the_scheduler_has_not_seen(
    cli: Cli, fleet: SimulatedFleet
) -> None:
    fleet.put("web")
    fleet.settle()
    fleet.scheduler.list_jobs = list
    report(fleet, is_ready=False)
    assert cli("job", "wait", "web", "--timeout=15").code == 1


def test_restarts_count_until_the_replica_has_stayed_ready(cli: Cli, fleet: SimulatedFleet) -> None:
    fleet.put("web", update={"min_healthy_s": 3})
    fleet.settle()
    for restarts in (3, 4):
        report(fleet, restarts=restarts, crash_loop="exited with code 1")
        assert fleet.scheduler.reconcile("web", Context(fleet.cp, None, 0)) == 3
        done = cli("job", "wait", "web", "--timeout=2")
        assert done.code == 1 and "must stay ready for 3 s after a restart on a" in done.err
    assert cli("job", "wait", "web", "--timeout=1").code == 0
    fleet.replace_scheduler()
    fleet.step()
    status = fleet.read_status("web")
    assert status.state == "stable" and status.crash_loop


@pytest.mark.parametrize(
    "seen_s",
    [
        pytest.param([50, 50.2, 49.9, 50, 52, 52], id="jitter"),
        pytest.param([50, 50, 60, 60], id="slow heartbeats"),
        pytest.param([50, 50.6, 51.2, 51.8], id="frequent reports"),
        pytest.param([50, 53, 50, 52, 52], id="delayed read"),
        pytest.param([50, 3650, 3650, 3650, 3652, 3652], id="clock set forward"),
        pytest.param([3650, 50, 50, 50, 52, 52], id="clock set back"),
        pytest.param([50, None, None, 53, 53, 55, 55], id="new leader"),
    ],
)
def test_only_a_real_heartbeat_is_detected(seen_s: list[float | None]) -> None:
    detector = heartbeats.HeartbeatDetector()
    *earlier, last = [
        detector.observe(each and int(each * 1000), now_s) for now_s, each in enumerate(seen_s)
    ]
    assert last and not any(earlier)
