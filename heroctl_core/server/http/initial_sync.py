"""All rows under a watch's prefix, sent to who keeps a copy of them: a few watchers at a time, for
each holds a view of the state and some of a thread."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from contextlib import suppress
from functools import partial
from itertools import islice
from typing import Final

from ... import limits
from ...catalogue.access_control.authorization import Actor
from ...catalogue.watching.watch import Watch
from ...errors import NotApplied, SlowConsumer
from ...interpreter import PausesWhileBusy
from ...values.rows import Change
from ..node_interface import Node
from . import events
from .pool import Pool
from .request import Request

_BYTES_AT_ONCE: Final = 64 * limits.KIB
_ROWS_PER_STEP: Final = 20  # they take half a millisecond
_SAY_EVERY_S: Final = 2.0
_READ_TIMEOUT_S: Final = 30.0


class ReadingOut:
    """Those of one server, for its loop."""

    def __init__(self, node: Node, pool: Pool) -> None:
        self._node = node
        self._pool = pool
        self._turns = asyncio.Semaphore(limits.ROWS_READERS)
        self._encoding = asyncio.Lock()  # one thread: the engine waits for each that computes
        self._pause = PausesWhileBusy(lambda: node.revision)
        self._waiting = 0

    async def __call__(self, request: Request, held: Watch, prefix: str, actor: Actor) -> str:
        """Sends them; the cursor from which a watch goes on. Raises what ends the watch `held`,
        SlowConsumer for one who does not read while others wait; ConnectionError and TimeoutError
        as Request.write."""
        await self._take_turn(request, held)
        try:
            # They show all that was acknowledged – or, without a quorum, what is here.
            with suppress(NotApplied):
                await asyncio.wrap_future(self._node.acl.catch_up())
            begin = partial(self._node.watches.rows, prefix, actor=actor)
            cursor, rows = await self._pool.finish(begin)
            told = events.rows(int(cursor.partition(".")[2]))
            await self._send(request, held, told, rows)
            return cursor
        finally:
            self._turns.release()

    async def _take_turn(self, request: Request, held: Watch) -> None:
        self._waiting += 1
        try:
            while True:
                with suppress(TimeoutError):
                    async with asyncio.timeout(_SAY_EVERY_S):
                        await self._turns.acquire()
                        return
                held.take()
                await request.write(events.STILL_HERE, _READ_TIMEOUT_S)
        finally:
            self._waiting -= 1

    async def _send(
        self, request: Request, held: Watch, told: bytes, rows: Iterator[Change]
    ) -> None:
        clock, waited_s = asyncio.get_running_loop().time, 0.0
        while told:
            held.take()  # first: what the caller may see no more is not sent
            began_s = clock()
            await request.write(told, _READ_TIMEOUT_S)
            waited_s += clock() - began_s
            if waited_s > _READ_TIMEOUT_S and self._waiting:
                raise SlowConsumer("rows are not read as fast as they come, and others wait")
            async with self._encoding:
                told = await self._pool.finish(partial(self._next, rows))

    def _next(self, rows: Iterator[Change]) -> bytes:
        """The events of the next rows; none when all were taken."""
        told = bytearray()
        while len(told) < _BYTES_AT_ONCE:
            step = [events.of_change(change, "") for change in islice(rows, _ROWS_PER_STEP)]
            if not step:
                break
            told += b"".join(step)
            self._pause()
        return bytes(told)
