"""Callbacks that other threads post to the API's event loop."""

from __future__ import annotations

import asyncio
from collections import deque
from typing import Any

import pytest

from heroctl_core.server.http.pool import EventLoopInbox


class RacingQueue(deque[Any]):
    """A queue that simulates a second post immediately after the first append."""

    inbox: EventLoopInbox

    def append(self, call: Any) -> None:
        super().append(call)
        if len(self) == 1:
            self.inbox.post_callback(lambda: None)


def test_simultaneous_posts_wake_the_loop() -> None:
    """Each post may see the other's callback and must not rely on it to wake the loop."""

    async def post_both() -> bool:
        inbox = EventLoopInbox(asyncio.get_running_loop())
        delivered = asyncio.Event()
        calls = inbox._callbacks = RacingQueue()
        calls.inbox = inbox
        inbox.post_callback(delivered.set)
        return await asyncio.wait_for(delivered.wait(), 10)

    assert asyncio.run(post_both())


def test_endless_posts_do_not_starve_the_loop() -> None:
    async def post_until_the_loop_runs_other_work() -> int:
        inbox = EventLoopInbox(asyncio.get_running_loop())
        runs = list[None]()

        def post_again() -> None:
            runs.append(None)
            if len(runs) < 100:
                inbox.post_callback(post_again)

        post_again()
        await asyncio.sleep(0)
        return len(runs)

    assert asyncio.run(post_until_the_loop_runs_other_work()) < 100


def test_callback_posted_after_the_loop_closed_is_dropped() -> None:
    """The Raft engine can report the outcome of a write after the server has stopped."""
    loop = asyncio.new_event_loop()
    inbox = EventLoopInbox(loop)
    loop.close()
    ran: list[bool] = []
    inbox.post_callback(lambda: ran.append(True))
    assert not ran


def test_long_run_of_callbacks_lets_the_loop_work_in_between(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("heroctl_core.server.http.pool._SLICE_S", -1.0)

    async def run() -> list[str]:
        inbox = EventLoopInbox(asyncio.get_running_loop())
        order = list[str]()
        done = asyncio.Event()
        for callback in (lambda: order.append("first"), lambda: order.append("second"), done.set):
            inbox.post_callback(callback)
        asyncio.get_running_loop().call_soon(order.append, "other")
        await done.wait()
        return order

    assert asyncio.run(run()) == ["first", "other", "second"]
