"""Locks, elections and tasks of programs that are no node, with threads and with asyncio."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Iterator

import pytest

from heroctl_core import ActiveRun, AsyncClient, Client, Lock, UsageError
from tests.harness.memory_node import ServedNode, serve

WAIT_S = 20


@pytest.fixture(scope="module")
def served(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ServedNode]:
    """One node for all of them."""
    with serve(tmp_path_factory.mktemp("node")) as node:
        node.token()
        yield node


def test_work_goes_to_the_next_one(served: ServedNode) -> None:
    """When the first one stands no more."""
    begun: list[threading.Event] = [threading.Event(), threading.Event()]
    with Client(f"unix:{served.socket}") as one, Client(f"unix:{served.socket}") as two:
        first = one.elect("work", lambda lock: (begun[0].set(), lock.lost.wait(WAIT_S)))
        assert begun[0].wait(WAIT_S)
        two.elect("work", lambda lock: (begun[1].set(), lock.lost.wait(WAIT_S)))
        first.close()
        assert begun[1].wait(WAIT_S)


def test_all_that_a_client_does_alone_ends_with_it(served: ServedNode) -> None:
    """Also what was begun with another deadline, and a lock whose block is not left yet."""
    begun, ended = threading.Event(), threading.Event()

    def work(lock: Lock) -> None:
        begun.set()
        lock.lost.wait(WAIT_S)
        ended.set()

    with Client(f"unix:{served.socket}") as cp, cp.lock("closed") as lock:
        cp.within(5).elect("short", work)
        assert begun.wait(WAIT_S)
        cp.close()
        assert ended.is_set()
        assert not lock.is_held
        with pytest.raises(UsageError, match="closed"):
            cp.lock("other")


def test_a_task_that_waits_for_a_lock_can_be_cancelled(served: ServedNode) -> None:
    """It gets none then: the next one has it."""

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


def test_work_of_asyncio_is_cancelled_with_its_election(served: ServedNode) -> None:
    """And runs on the loop of who stands."""

    async def main() -> None:
        begun, ended = asyncio.Event(), asyncio.Event()

        async def work(_: object) -> None:
            begun.set()
            try:
                await asyncio.Event().wait()
            finally:
                ended.set()

        async with AsyncClient(f"unix:{served.socket}") as cp:
            with pytest.raises(UsageError, match="not a coroutine function"):
                cp.elect("loop", lambda _: None)  # type: ignore[arg-type, return-value]
            election = cp.elect("loop", work)
            await asyncio.wait_for(begun.wait(), WAIT_S)
            await election.close()
            assert ended.is_set()

    asyncio.run(main())


def test_a_scheduled_task_runs_here_when_somebody_asks(served: ServedNode) -> None:
    """As a coroutine, too."""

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
