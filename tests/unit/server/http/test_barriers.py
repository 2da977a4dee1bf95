"""Reads of one row, which the event loop answers after a shared read barrier."""

from __future__ import annotations

import asyncio
import threading
from concurrent.futures import Future

import pytest

from heroctl_core.errors import Denied, NoLeader, NotApplied
from heroctl_core.server.http import barriers
from heroctl_core.server.http.pool import EventLoopInbox
from heroctl_core.services.access_control import allocations
from tests.harness.in_memory.lagging_node import copy_state
from tests.harness.in_memory.memory_node import ServedNode
from tests.harness.raw_http import send_raw


class ManualBarriers:
    """Shared barriers that the test completes. Create it on a running event loop."""

    def __init__(self) -> None:
        loop = asyncio.get_running_loop()
        self.started: list[Future[int]] = []
        self.results: asyncio.Queue[tuple[str, BaseException | None]] = asyncio.Queue()
        self._shared = barriers.SharedReadBarriers(self._start, loop, EventLoopInbox(loop))

    def _start(self) -> Future[int]:
        self.started.append(Future())
        return self.started[-1]

    def read(self, *names: str) -> None:
        for name in names:
            self._shared.call_after_barrier(lambda e, n=name: self.results.put_nowait((n, e)))


def test_reads_that_arrive_during_a_barrier_share_the_next_one(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(barriers, "_HOLD_S", 60)

    async def run() -> None:
        manual = ManualBarriers()
        error = NoLeader("no quorum")
        manual.read("first", "second", "third")
        manual.started[0].set_result(1)
        assert await manual.results.get() == ("first", None)
        while len(manual.started) < 2:
            await asyncio.sleep(0)
        assert manual.results.empty()
        manual.started[1].set_exception(error)
        assert await manual.results.get() == ("second", error)
        assert await manual.results.get() == ("third", error)

    asyncio.run(asyncio.wait_for(run(), 10))


def test_consecutive_reads_share_one_timer(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(barriers, "_HOLD_S", 600)

    async def run() -> None:
        manual = ManualBarriers()
        loop = asyncio.get_running_loop()
        timers = list[object]()
        call_at = loop.call_at
        monkeypatch.setattr(loop, "call_at", lambda *a, **k: timers.append(a) or call_at(*a, **k))
        for name in "abc":
            manual.read(name)
            manual.started[-1].set_result(1)
            assert await manual.results.get() == (name, None)
        assert len(timers) == 1

    asyncio.run(run())


def test_stalled_barrier_after_a_fast_one_times_out(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(barriers, "_TIMEOUT_S", 0)

    async def run() -> None:
        manual = ManualBarriers()
        manual.read("fast")
        manual.started[0].set_result(1)
        assert await manual.results.get() == ("fast", None)
        manual.read("stalled")
        assert isinstance((await manual.results.get())[1], NoLeader)

    asyncio.run(asyncio.wait_for(run(), 120))


def test_stalled_barriers_fail_each_read_once(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(barriers, "_HOLD_S", 0)
    monkeypatch.setattr(barriers, "_TIMEOUT_S", 0)

    async def run() -> None:
        manual = ManualBarriers()
        manual.read("first", "second")
        for _ in range(2):
            assert isinstance((await manual.results.get())[1], NoLeader)
        manual.read("third")
        for barrier in manual.started:
            barrier.set_result(1)
        assert await manual.results.get() == ("third", None)

    asyncio.run(asyncio.wait_for(run(), 10))


def test_only_a_stale_read_misses_an_acknowledged_write(served: ServedNode) -> None:
    client = served.client()
    client.jobs.put("web", {"v": 1})
    before = copy_state(served)
    client.jobs.put("web", {"v": 2})
    served.node.replicator.fall_behind(before)
    stale = client.get("/v1/jobs/web", {"consistency": "stale"})
    fresh = client.get("/v1/jobs/web")
    assert (stale.body["spec"], fresh.body["spec"]) == ({"v": 1}, {"v": 2})
    assert stale.age_s is not None and fresh.age_s is None
    served.node.replicator.go_read_only()
    with pytest.raises(NotApplied):
        client.get("/v1/jobs/web")


@pytest.mark.parametrize("consistency", ["linearizable", "stale"])
def test_point_read_checks_permissions_and_needs_no_thread(
    served: ServedNode, consistency: str
) -> None:
    served.node.jobs.put("web", {})
    served.node.secrets.put("db", b"hunter2")
    token = served.token({"resource": "job", "name": "web", "actions": ["read"]})
    threads = set(threading.enumerate())
    path = f"/v1/jobs/web?consistency={consistency}"
    assert send_raw(served, "GET", path, Authorization=f"Bearer {token}")[0] == 200
    with pytest.raises(Denied):
        served.client(token).secrets.get("db", consistency=consistency)
    assert set(threading.enumerate()) <= threads


def test_agent_reading_a_secret_does_not_block_the_event_loop(
    served: ServedNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Its permission depends on a view of the allocations, which waits for the engine."""
    served.node.secrets.put("db", b"hunter2", metadata={"jobs": "web"})
    agent = served.client(served.token({"resource": "node", "name": "n1", "actions": ["run"]}))
    monkeypatch.setattr(
        allocations, "find_machine_using_secret", lambda *_: asyncio._get_running_loop() is None
    )
    assert agent.secrets.get("db").value == b"hunter2"
