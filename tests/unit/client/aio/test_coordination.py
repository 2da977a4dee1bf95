"""Locks, elections and scheduled tasks in the blocking and asyncio clients."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest

from heroctl_core import ActiveRun, AsyncClient, Client, Lock, UsageError
from tests.harness.in_memory.memory_node import ServedNode, serve

WAIT_S = 20


@pytest.fixture
def served(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ServedNode]:
    """Serve one node."""
    with serve(tmp_path_factory.mktemp("node")) as node:
        node.token()
        yield node


def test_next_candidate_is_elected_when_the_first_withdraws(served: ServedNode) -> None:
    started: list[threading.Event] = [threading.Event(), threading.Event()]
    with Client(f"unix:{served.socket}") as one, Client(f"unix:{served.socket}") as two:
        first = one.elect("work", lambda lock: (started[0].set(), lock.lost.wait(WAIT_S)))
        assert started[0].wait(WAIT_S)
        two.elect("work", lambda lock: (started[1].set(), lock.lost.wait(WAIT_S)))
        first.close()
        assert started[1].wait(WAIT_S)


def test_closing_the_client_ends_its_locks_and_elections(served: ServedNode) -> None:
    started = threading.Event()
    ended = threading.Event()

    def work(lock: Lock) -> None:
        started.set()
        lock.lost.wait(WAIT_S)
        ended.set()

    with Client(f"unix:{served.socket}") as cp, cp.lock("closed", strict=False) as lock:
        cp.within(5).elect("short", work)
        assert started.wait(WAIT_S)
        cp.close()
        assert ended.is_set()
        assert not lock.is_held
        with pytest.raises(UsageError, match="closed"):
            cp.lock("other")


def test_canceled_lock_waiter_does_not_acquire_the_lock(served: ServedNode) -> None:

    async def main() -> None:
        async with AsyncClient(f"unix:{served.socket}") as cp:
            async with await cp.lock("once"):
                waiting = asyncio.create_task(cp.lock("once"))
                while not (await cp.locks.get("once")).waiting:
                    await asyncio.sleep(0)
                waiting.cancel()
                with pytest.raises(asyncio.CancelledError):
                    await waiting
            async with await cp.lock("once", wait_s=WAIT_S) as lock:
                assert lock.is_held

    asyncio.run(main())


def test_closing_an_async_election_cancels_its_work(served: ServedNode) -> None:

    async def main() -> None:
        started = asyncio.Event()
        ended = asyncio.Event()

        async def work(_: object) -> None:
            started.set()
            try:
                await asyncio.Event().wait()
            finally:
                ended.set()

        async with AsyncClient(f"unix:{served.socket}") as cp:
            with pytest.raises(UsageError, match="not a coroutine function"):
                cp.elect("loop", lambda _: None)  # type: ignore[arg-type, return-value]
            election = cp.elect("loop", work)
            await asyncio.wait_for(started.wait(), WAIT_S)
            await election.close()
            assert ended.is_set()

    asyncio.run(main())


def test_async_task_runs_on_request(served: ServedNode) -> None:

    async def main() -> None:
        ran = asyncio.Event()
        async with AsyncClient(f"unix:{served.socket}") as cp:

            @cp.task("report", "0 3 * * *")
            async def report(run: ActiveRun) -> None:
                run.check()
                ran.set()

            while not await cp.tasks.list():
                await asyncio.sleep(0.01)
            await cp.tasks.run("report")
            await asyncio.wait_for(ran.wait(), WAIT_S)

    asyncio.run(main())


def test_async_task_and_election_explain_a_missing_event_loop(tmp_path: Path) -> None:
    async def work(_: object) -> None: ...

    client = AsyncClient(f"unix:{tmp_path}/absent.sock")
    with pytest.raises(UsageError, match="task sync needs a running event loop"):
        client.task("sync", "@daily")
    with pytest.raises(UsageError, match="election pool needs a running event loop"):
        client.elect("pool", work)
