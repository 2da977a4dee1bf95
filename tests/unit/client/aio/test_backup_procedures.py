"""When a client stops waiting for a backup."""

from __future__ import annotations

import asyncio
import math
from typing import Any

import pytest

from heroctl_core.client.aio import backup_procedures
from heroctl_core.errors import Busy
from heroctl_core.responses.backup_waits import has_run_ended
from tests.harness.clock import ManualClock


class BusyNode:
    """A node that refuses every backup, and whose latest run stays in one state."""

    def __init__(self, state: str | None) -> None:
        self._runs = {"run": {"name": "run", "state": state, "stalled": False}} if state else {}
        self._request_count = 0

    async def start_backup(self, *, accept_older: bool) -> None:
        self._request_count += 1
        assert self._request_count < 1000, "the client never gives up"
        raise Busy("another backup is in progress")

    async def list_backup_runs(self) -> dict[str, Any]:
        return {"items": list(self._runs.values())}

    async def get_backup_run(self, name: str, wait_s: float) -> dict[str, Any]:
        return self._runs[name]


@pytest.mark.parametrize(
    ("state", "until_s", "expected_s"),
    [
        (None, math.inf, 30),
        ("requested", math.inf, 30),
        ("failed", math.inf, 30),
        ("running", 50, 50),
    ],
)
def test_wait_ends_without_progress_or_at_the_deadline(
    monkeypatch: pytest.MonkeyPatch, state: str | None, until_s: float, expected_s: float
) -> None:
    clock = ManualClock()

    async def advance_clock(seconds: float) -> None:
        clock.advance(seconds)

    monkeypatch.setattr(backup_procedures, "monotonic", clock.monotonic_s)
    monkeypatch.setattr(backup_procedures, "sleep", advance_clock)
    node = BusyNode(state)
    with pytest.raises(Busy):
        asyncio.run(backup_procedures.request_backup_run(node, accept_older=False, until_s=until_s))
    assert clock.monotonic_s() == pytest.approx(expected_s, abs=1)


@pytest.mark.parametrize(("error", "has_ended"), [(None, False), ("no response", True)])
def test_run_ends_after_the_first_attempt_at_each_upload(
    error: str | None, has_ended: bool
) -> None:
    copies = {"near": {"state": "ok", "error": None}, "far": {"state": "pending", "error": error}}
    assert has_run_ended({"state": "done", "copies": copies}) is has_ended
