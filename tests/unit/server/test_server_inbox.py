"""What threads tell the loop of the API arrives, however they come together."""

from __future__ import annotations

import asyncio
from collections import deque
from typing import Any

from heroctl_core.server.http.pool import EventLoopInbox


class Meeting(deque[Any]):
    """A queue in which another thread's call always lands right behind the one that is put in."""

    inbox: EventLoopInbox

    def append(self, call: Any) -> None:
        super().append(call)
        if len(self) == 1:
            self.inbox.post_callback(lambda: None)


def test_two_posts_at_the_same_moment_are_not_lost() -> None:
    """Each may see the other's call in the queue, and must not rely on it to wake the loop."""

    async def post_both() -> bool:
        inbox, came = EventLoopInbox(asyncio.get_running_loop()), asyncio.Event()
        calls = inbox._callbacks = Meeting()
        calls.inbox = inbox
        inbox.post_callback(came.set)
        return await asyncio.wait_for(came.wait(), 10)

    assert asyncio.run(post_both())


def test_what_comes_after_the_end_is_dropped() -> None:
    """The engine tells a write's outcome although the server has stopped."""
    loop = asyncio.new_event_loop()
    inbox = EventLoopInbox(loop)
    loop.close()
    ran: list[bool] = []
    inbox.post_callback(lambda: ran.append(True))
    assert not ran
