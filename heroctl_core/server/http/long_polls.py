"""Hold the response about an unfinished backup run or restore test, without occupying a thread."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial
from time import monotonic

from ...services.backup_records.notifications import RecordNotifier
from ..route import HandlerResult
from ..wire import ApiReply
from .pool import EventLoopInbox


async def hold_pending_reply(
    run_handler: Callable[[], Awaitable[HandlerResult]],
    notifier: RecordNotifier,
    inbox: EventLoopInbox,
    timeout_s: float,
) -> ApiReply:
    """Run a handler after each change of a backup record, for as long as its reply is pending.

    After `timeout_s`, return the last reply.
    """
    until_s = monotonic() + timeout_s
    changed = asyncio.Event()
    with notifier.subscribe(partial(inbox.post_callback, changed.set)):
        while True:
            reply = await run_handler()
            assert isinstance(reply, ApiReply)
            remaining_s = until_s - monotonic()
            if not reply.is_pending or remaining_s <= 0:
                return reply
            try:
                await asyncio.wait_for(changed.wait(), remaining_s)
            except TimeoutError:
                return reply
            changed.clear()
