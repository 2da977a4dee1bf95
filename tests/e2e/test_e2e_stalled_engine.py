"""An embedded node whose service has kept its engine from running."""

from __future__ import annotations

import time
from pathlib import Path

import pytest

from heroctl_core import ControlPlane
from heroctl_core.raft import runtime
from heroctl_core.raft.network.transport import Transport
from tests.harness.polling import DEADLINE_S, wait

STALL_S = 0.5


def test_engine_reads_its_backlog_after_a_stall(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    limits_s: list[float] = []
    monkeypatch.setattr(Transport, "read_backlog", lambda _, limit_s: limits_s.append(limit_s))
    monkeypatch.setattr(runtime, "is_process_shared", lambda: True)

    def stall() -> None:
        limits_s.clear()
        # The engine does not count the time for which it meant to wait anyway.
        until_s = time.monotonic() + STALL_S + 1.0
        wait(lambda: time.monotonic() > until_s)

    with ControlPlane.open(data_dir=tmp_path / "state") as node:
        node._runtime.call(stall).result(DEADLINE_S)
        node.settings.put("a", 1)
        node.settings.put("a", 2)
    assert max(limits_s, default=0.0) >= STALL_S
