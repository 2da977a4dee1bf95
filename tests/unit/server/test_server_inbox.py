"""What threads tell the loop of the API arrives, however they come together."""

from __future__ import annotations

import asyncio
from collections import deque
from typing import Any

from heroctl_core.server.http.pool import Inbox


class Meeting(deque[Any]):
    """A queue in which another thread's call always lands right behind the one that is put in."""

    inbox: Inbox

    def append(self, call: Any) -> None:
        super().append(call)
        if len(self) == 1:
            self.inbox.post(lambda: None)


def test_two_posts_at_the_same_moment_are_not_lost() -> None:
    """Each may see the other's call in the queue, and must not rely on it to wake the loop."""

    async def post_both() -> bool:
        inbox, came = Inbox(asyncio.get_running_loop()), asyncio.Event()
        calls = inbox._callbacks = Meeting()
        calls.inbox = inbox
        inbox.post(came.set)
        return await asyncio.wait_for(came.wait(), 10)

    assert asyncio.run(post_both())


def test_what_comes_after_the_end_is_dropped() -> None:
    """The engine tells a write's outcome although the server has stopped."""
    loop = asyncio.new_event_loop()
    inbox = Inbox(loop)
    loop.close()
    ran: list[bool] = []
    inbox.post(lambda: ran.append(True))
    assert not ran
