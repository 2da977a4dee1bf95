"""An embedded node whose service has kept its engine from running."""

from __future__ import annotations

import time
from dataclasses import replace
from pathlib import Path

import pytest

from heroctl_core import ControlPlane
from heroctl_core.base.clock import SystemClock
from heroctl_core.raft import runtime
from heroctl_core.raft.network.transport import Transport
from tests.harness.polling import DEADLINE_S, wait
from tests.harness.sites.three_nodes import ThreeNodes

ELECTION_MS = 400


class StallingClock(SystemClock):
    stalled_s = 0.0

    def monotonic_s(self) -> float:
        return time.monotonic() + self.stalled_s

    def stall(self) -> None:
        self.stalled_s += 10.0


def test_engine_reads_its_backlog_for_one_election_timeout_after_a_stall(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    limits_s: list[float] = []
    monkeypatch.setattr(Transport, "read_backlog", lambda _, limit_s: limits_s.append(limit_s))
    monkeypatch.setattr(runtime, "is_process_shared", lambda: True)
    clock = StallingClock()
    config = ThreeNodes(tmp_path).config("n0")
    config = replace(config, raft=replace(config.raft, election_timeout_ms=ELECTION_MS))
    with ControlPlane.open(config, wait_s=0, _clock=clock) as node:
        node._runtime.call(clock.stall).result(DEADLINE_S)
        wait(lambda: limits_s and max(limits_s) >= ELECTION_MS / 1000)
    assert max(limits_s) == ELECTION_MS / 1000
