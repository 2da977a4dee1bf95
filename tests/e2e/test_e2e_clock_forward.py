"""A cluster whose clocks were slow and are set forward while it runs."""

from __future__ import annotations

import re
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from heroctl_cli.main import run
from heroctl_core import Actor, ControlPlane
from heroctl_core.base.clock import SystemClock
from heroctl_core.errors import CommandRejected
from heroctl_core.raft.interface import SYNC_TIME, AdminOperation
from tests.harness.polling import wait
from tests.harness.raft_bench import RaftBench

HOUR_MS = 3_600_000


@pytest.fixture
def corrected(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> Iterator[tuple[ControlPlane, str]]:
    """Yield a node whose clock has jumped two days forward, and a token that expired meanwhile."""
    slow_ms = 48 * HOUR_MS
    monkeypatch.setattr(SystemClock, "time_ms", lambda _: time.time_ns() // 10**6 - slow_ms)
    with ControlPlane.open(data_dir=tmp_path, socket=True) as plane:
        plane.acl.put_policy("read", [{"resource": "job", "name": "*", "actions": ["read"]}])
        expires_ms = SystemClock().time_ms() + HOUR_MS
        token = plane.acl.put_token("ci", ["read"], expires_ms=expires_ms).text
        assert token is not None
        assert plane.acl.authenticate(token).name == "ci"
        slow_ms = 0
        wait(lambda: plane.status().raft.state_ahead_s < -3600)
        yield plane, token


def list_alerts(plane: ControlPlane) -> set[str]:
    plane.alerts.evaluate()
    return {alert.name for alert in plane.alerts.current}


def test_tokens_expire_by_the_corrected_clock(corrected: tuple[ControlPlane, str]) -> None:
    plane, token = corrected
    with pytest.raises(CommandRejected, match="token ci expired"):
        plane.acl.authenticate(token)
    assert plane.acl.can("ci", "read", "job", "web").expired


def test_an_alert_fires_until_the_time_is_synchronized(
    corrected: tuple[ControlPlane, str], capfd: pytest.CaptureFixture[str]
) -> None:
    plane, _ = corrected
    assert "time_behind" in list_alerts(plane)
    with pytest.raises(CommandRejected, match="operator"):
        plane.members.sync_time(actor=Actor("nobody", ()))
    address = f"unix:{plane.config.socket_path()}"
    assert run(["cluster", "sync-time", "--yes", "--addr", address]) == 0
    assert re.search("moved forward by (2 days|47 h)", capfd.readouterr().out)
    wait(lambda: "time_behind" not in list_alerts(plane), 30)
    plane.metrics.append("cpu", [(SystemClock().time_ms(), 1.0)])


def test_a_follower_can_ask_the_leader_to_synchronize() -> None:
    bench = RaftBench()
    bench.start_cluster()
    assert bench.write("a", 1)
    bench.run(0.5)
    bench.clock.set_time_ms(bench.clock.time_ms() + 48 * HOUR_MS)
    bench.run(11)
    assert bench.nodes["c"].time_ms() < bench.clock.time_ms() - 47 * HOUR_MS
    bench.nodes["c"].admin_requests.submit(AdminOperation.MEMBERS, SYNC_TIME)
    bench.run(0.5)
    assert bench.write("a", 2)
    bench.run(0.5)
    for node in bench.nodes.values():
        assert abs(node.time_ms() - bench.clock.time_ms()) < 1000
