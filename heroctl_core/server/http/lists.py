"""Stream lists that are longer than a page, so that one response shows one revision.

A stream that fails is aborted, and the client starts the list again.

Fields that are not stored in a row, such as a lock's waiters, are read as the row is sent.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable
from functools import partial
from typing import Final, TypeVar

from ... import limits
from ...base.threads.cancellation import cancellation_scope
from ...errors import RightsChanged
from ...services.access_control.authorization import Actor, collect_visibility_rules
from ..node_interface import ApiNode
from ..pages import ListEncoder
from ..route import Route
from ..wire import ApiCall, ApiReply
from .admission import FairQueue
from .auth import RequestAuthenticator
from .exchange import HttpExchange
from .pool import BoundedThreadPool

T = TypeVar("T")

LIST_STREAMS: Final = 4  # Each holds one view and one page.
STALL_TIMEOUT_S: Final = 30.0
_WRITE_BYTES: Final = 256 * limits.KIB  # A slow link may need minutes for a whole page.
_KEEPALIVE_S: Final = 0.25  # A client leaves a node that falls silent.


class ListStreams:
    """Answers list requests with the help of threads. Use it only on the event loop."""

    def __init__(
        self, node: ApiNode, pool: BoundedThreadPool, authenticator: RequestAuthenticator
    ) -> None:
        self._node = node
        self._pool = pool
        self._authenticator = authenticator
        # The queue adds a spare slot for a caller that has none.
        self._slots = FairQueue(LIST_STREAMS - 1, limits.WATCHERS)

    async def send(self, exchange: HttpExchange, route: Route, call: ApiCall) -> ApiReply | None:
        """Return the reply if the list fits into a page. Otherwise stream it, and return None."""
        request = exchange.request
        caller = exchange.actor.name
        open_list = partial(self._open_list, exchange, route, call)
        part, encoder, content_type = await self._pool.run(caller, open_list)
        if encoder is None:
            return ApiReply(part, stale=call.is_stale, content_type=content_type)
        request.connection.reserve_for_long_request()
        turn = self._slots.reserve_slot(caller)
        try:
            if turn.done():
                turn.result()  # A refusal can still be sent as an error response.
                await _start_response(exchange, call, content_type)
            else:
                del part, encoder  # A waiting request holds no rows.
                await _start_response(exchange, call, content_type)
                await _keep_alive(exchange, turn)
                exchange.actor = self._authenticate(exchange)
                opening = self._pool.run_without_limit(open_list)
                part, encoder, _ = await _keep_alive(exchange, opening)
            # The read barrier may have brought a revocation or a deny rule to this node.
            if encoder is not None:
                self._check_permissions(exchange, encoder.source.resource)
            elif self._authenticate(exchange) != exchange.actor:
                raise RightsChanged("the caller's permissions changed during the list")
            await _write_part(exchange, part)
            while encoder is not None and not encoder.is_complete:
                del part
                work = self._pool.run_without_limit(partial(_encode_next_part, exchange, encoder))
                part = await _keep_alive(exchange, work)
                self._check_permissions(exchange, encoder.source.resource)
                await _write_part(exchange, part)
        except TimeoutError as error:
            raise ConnectionError("the client stopped reading") from error
        finally:
            self._slots.free_slot(caller, turn)
        request.finish_streamed_response()
        exchange.log_request()
        return None

    def _open_list(
        self, exchange: HttpExchange, route: Route, call: ApiCall
    ) -> tuple[bytes, ListEncoder | None, str]:
        """Return the response's first part, the encoder if more parts follow, and its type."""
        with cancellation_scope(exchange.request.connection.check_client_connected):
            reply = route.run(self._node, exchange.actor, call)
        assert isinstance(reply, ApiReply)
        if not isinstance(encoder := reply.body, ListEncoder):  # One page was requested.
            return reply.body, None, reply.content_type
        part = _encode_next_part(exchange, encoder)
        return part, None if encoder.is_complete else encoder, reply.content_type

    def _authenticate(self, exchange: HttpExchange) -> Actor:
        # The caller of a closed connection cannot be identified.
        exchange.request.connection.check_client_connected()
        return self._authenticator.authenticate(exchange.request)

    def _check_permissions(self, exchange: HttpExchange, resource: str) -> None:
        """Raise an error if the token is no longer valid, or if it would now see other rows."""
        current = collect_visibility_rules(self._authenticate(exchange), resource)
        if current != collect_visibility_rules(exchange.actor, resource):
            raise RightsChanged("the caller's permissions changed during the list")


def _encode_next_part(exchange: HttpExchange, encoder: ListEncoder) -> bytes:
    with cancellation_scope(exchange.request.connection.check_client_connected):
        return encoder.encode_next_part()


async def _start_response(exchange: HttpExchange, call: ApiCall, content_type: str) -> None:
    exchange.may_be_behind = False  # From now on, a denied request cannot be run again.
    headers = exchange.build_response_headers(stale=call.is_stale)
    headers |= {"Content-Type": content_type, "X-Accel-Buffering": "no"}
    async with asyncio.timeout(STALL_TIMEOUT_S):
        await exchange.request.start_streamed_response(headers)


async def _write_part(exchange: HttpExchange, part: bytes) -> None:
    for start in range(0, len(part), _WRITE_BYTES):
        chunk = memoryview(part)[start : start + _WRITE_BYTES]
        await exchange.request.write_chunk(chunk, STALL_TIMEOUT_S)


async def _keep_alive(exchange: HttpExchange, work: Awaitable[T]) -> T:
    """Wait for `work` while sending whitespace, which both forms allow between the parts."""
    future = asyncio.ensure_future(work)
    try:
        while True:
            await asyncio.wait([future], timeout=_KEEPALIVE_S)
            if future.done():
                return future.result()
            await _write_part(exchange, b" ")
    finally:
        future.cancel()
        del future  # Its exception refers to this frame, and the cycle would keep the view alive.
