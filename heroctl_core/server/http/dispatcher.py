"""Request dispatch: find the route, authenticate the caller and run the handler."""

from __future__ import annotations

import asyncio
import logging
import traceback
from collections.abc import Awaitable, Callable
from concurrent.futures import Future
from functools import partial
from pathlib import Path
from typing import Final

from ... import limits
from ...base.threads.cancellation import cancellation_scope
from ...config.model import Limits
from ...errors import HeroctlError, Interrupted, NoLeader, NotApplied, Overloaded, UsageError
from ...responses.backup_waits import AWAIT_HEADER, parse_await_header
from ...responses.stored_lists import FORM_HEADER, STORED_FORM
from ...services.access_control.authorization import Actor
from ...services.access_control.conflict_redaction import redact_outcome
from ...services.access_control.revocation import convert_to_write_error
from ...services.writes import unwrap_outcome
from ...state.commands import Command
from ...state.outcome import Outcome
from .. import wire
from ..batches import write_batch
from ..locks import is_waiter_report
from ..monitoring import make_metrics_public
from ..node_interface import ApiNode
from ..resource_routes import must_search_allocations
from ..route import HandlerResult, Route, Router, StreamRoute
from ..routes import ROUTES
from .admission import MAX_WAIT_S, FairQueue
from .auth import RequestAuthenticator
from .barriers import SharedReadBarriers
from .batches import BatchExecution, BatchServices, explain_uncertain_denial
from .exchange import HttpExchange, NodeStateHeaders
from .listeners import UnauthenticatedApiConnections
from .lists import ListStreams
from .long_polls import hold_pending_reply
from .pool import BoundedThreadPool, EventLoopInbox
from .request import IncomingRequest
from .transfers import ArchiveTransfers
from .watching import WatchHandler


class TracebackRedactionFilter(logging.Filter):
    """A log filter that replaces a traceback with one line of exception types and locations.

    Exception messages and traceback lines may quote a request, which can contain a token or a
    secret.
    """

    def filter(self, record: logging.LogRecord) -> bool:
        """Redact the record's exception, or drop the record if a client merely disconnected."""
        error = record.exc_info[1] if record.exc_info else None
        if error is None:
            return True
        record.exc_info = None
        message = record.getMessage()
        causes = _format_exception_chain(error)
        record.msg = "%s: %s"
        record.args = (message, causes)
        return not isinstance(error, ConnectionError)


def _format_exception_chain(error: BaseException) -> str:
    """Return the type and stack locations of an exception and of its chain of causes."""
    cause = error.__cause__ or error.__context__
    frames = traceback.extract_tb(error.__traceback__)
    locations = " > ".join(f"{Path(frame.filename).name}:{frame.lineno}" for frame in frames)
    cause_text = f", after {_format_exception_chain(cause)}" if cause is not None else ""
    return f"{type(error).__name__} at {locations or 'unknown location'}{cause_text}"


log = logging.getLogger("heroctl.api.http")
log.addFilter(TracebackRedactionFilter())
_INLINE_BODY_BYTES_MAX: Final = 16 * limits.KIB  # Decoding this much JSON takes half a millisecond.
# More threads would finish no sooner, but each delays every system call of the Raft thread.
_COMPUTING_THREADS: Final = 4
WRITES_IN_FLIGHT: Final = 2048  # Writes that are proposed and not yet answered.
_PACED_WRITES_IN_FLIGHT: Final = 64  # A watcher gets more than this many changes in one turn.
_CLIENT_BURST: Final = 16  # One client sends at most this many requests at a time.
_FLEET_BURST: Final = 1024  # This many clients may reconnect together after a node restarts.

StepResult = HandlerResult | None  # None means that a callback or task continues the request.
StreamHandler = Callable[[HttpExchange, wire.ApiCall], Awaitable[wire.ApiReply | None]]


class RequestDispatcher:
    """Handles all requests of one server on its event loop."""

    def __init__(
        self,
        node: ApiNode,
        loop: asyncio.AbstractEventLoop,
        limit: Limits,
        unauthenticated: UnauthenticatedApiConnections,
        *,
        metrics_require_token: bool,
    ) -> None:
        routes = ROUTES if metrics_require_token else map(make_metrics_public, ROUTES)
        self._router = Router(routes)
        self._node = node
        self._loop = loop
        self._inbox = EventLoopInbox(loop)
        self._max_body_bytes = limit.api_body_bytes
        self._authenticator = RequestAuthenticator(node, limit)
        self._batch_services = BatchServices(
            node, self._router, self._authenticator, self._inbox, _convert_error
        )
        self._unauthenticated = unauthenticated
        self._node_headers = NodeStateHeaders(node)
        self._barriers = SharedReadBarriers(node.acl._catch_up, loop, self._inbox)
        self._revocations = node.acl._revocations
        self._is_closing = False
        self._pool = BoundedThreadPool("api", limit.api_threads)
        self._loop_queue = FairQueue(WRITES_IN_FLIGHT, 2 * _CLIENT_BURST)
        self._urgent_queue = FairQueue(WRITES_IN_FLIGHT, _FLEET_BURST)
        # A refused waiter loses its place in line, and each has at most two requests pending.
        self._waiter_queue = FairQueue(WRITES_IN_FLIGHT, 2 * _FLEET_BURST)
        create_pool = partial(BoundedThreadPool, max_wait_s=MAX_WAIT_S)
        self._watch_pool = create_pool("watch", _COMPUTING_THREADS, burst=_FLEET_BURST, slots=128)
        list_pool = create_pool("list", _COMPUTING_THREADS, burst=_CLIENT_BURST)
        self._lists = ListStreams(node, list_pool, self._authenticator)
        scrape_pool = create_pool("metrics", 1)
        self._pools_by_route = {
            **{route.id: list_pool for route in ROUTES if route.is_list},
            **{route.id: scrape_pool for route in ROUTES if route.is_scrape},
        }
        self._urgent_pools = {
            route.id: create_pool(route.id, limit.api_threads, burst=_FLEET_BURST)
            for route in ROUTES
            if route.is_urgent
        }
        self._transfers = ArchiveTransfers(node, self._authenticator)
        # Watches have their own inbox, so that no response waits for a thousand deliveries.
        self._watch_handler = WatchHandler(
            node, self._watch_pool, self._authenticator, EventLoopInbox(loop)
        )
        self.end_watches = self._watch_handler.end_watches
        self._tasks: set[asyncio.Task[StepResult]] = set()  # The loop holds only weak references.
        self._stream_handlers: dict[StreamRoute, StreamHandler] = {
            StreamRoute.WATCH: self._watch_handler,
            StreamRoute.SNAPSHOT: self._transfers.send_snapshot,
            StreamRoute.EXPORT: self._transfers.send_export,
            StreamRoute.DRILL: self._transfers.run_restore_test,
            StreamRoute.RESTORE: self._transfers.force_bootstrap,
            StreamRoute.RESTORE_ONLINE: self._transfers.restore_online,
        }

    def handle_request(self, request: IncomingRequest) -> None:
        """Start processing a request. A HeroctlError is sent as a problem document."""
        exchange = HttpExchange(request, self._node_headers)
        self._run_request_step(exchange, partial(self._route_request, exchange))

    def set_limits(self, limit: Limits) -> None:
        self._max_body_bytes = limit.api_body_bytes
        self._authenticator.set_limits(limit)
        self._pool.resize(limit.api_threads)

    def close(self) -> None:
        """Shut down the thread pools and wait for their threads to exit."""
        self._is_closing = True
        pools = *self._pools_by_route.values(), *self._urgent_pools.values()
        for pool in {self._pool, self._watch_pool, *pools}:
            pool.close()
        self._transfers.close()

    def _raise_if_closing(self) -> None:
        if self._is_closing:
            raise Interrupted("this node is closing")

    def _run_request_step(self, exchange: HttpExchange, step: Callable[[], StepResult]) -> None:
        """Run one processing step, then send its reply, propose its command or report its error."""
        try:
            if (result := step()) is None:
                return
            if isinstance(result, wire.ApiReply):
                self._send_reply_or_read_again(exchange, result)
            elif isinstance(result, Future):
                send_reply = partial(self._run_request_step, exchange, result.result)
                result.add_done_callback(lambda _: self._inbox.post_callback(send_reply))
            elif isinstance(result, wire.WriteBatch):
                self._execute_batch(exchange, result)
            else:
                self._propose_command(exchange, result)
        except HeroctlError as error:
            if error.reason == "denied" and exchange.may_be_behind:
                self._retry_after_catch_up(exchange, error)
            elif isinstance(error, Overloaded):
                self._refuse_request(exchange, error)
            else:
                self._send_error_or_disconnect(exchange, error)
        except (ConnectionError, asyncio.CancelledError):
            # The client disconnected or the server is stopping.
            exchange.request.connection.abort()
        except Exception as error:  # noqa: BLE001 - it is logged and reported
            self._send_error_or_disconnect(exchange, _convert_error(error))

    def _send_reply_or_read_again(self, exchange: HttpExchange, reply: wire.ApiReply) -> None:
        """Send a reply, unless it was read with permissions that have changed meanwhile.

        A lagging node authenticates the caller before the read barrier. It would otherwise show a
        revoked token the values that were written after its revocation.
        """
        if exchange.is_remote_read:
            current = self._authenticator.authenticate(exchange.request)
            if current != exchange.actor:
                read_again = partial(self._route_request, exchange, is_retry=True)
                self._run_request_step(exchange, read_again)
                return
        exchange.send_reply(reply)

    def _refuse_request(self, exchange: HttpExchange, error: Overloaded) -> None:
        self._node._refusals.record(exchange.route)
        is_shed = isinstance(error, Overloaded) and error._is_shed
        if is_shed and (delay_s := exchange.request.connection.schedule_refusal()):
            self._loop.call_later(delay_s, self._send_error_or_disconnect, exchange, error)
        else:
            self._send_error_or_disconnect(exchange, error)

    def _retry_after_catch_up(self, exchange: HttpExchange, denial: HeroctlError) -> None:
        """Retry a denied request after this node has caught up with the cluster.

        Clients treat a denial as final, but the token or policy may not have been replicated to
        this node yet.
        """

        def retry_request(caught_up: Future[int]) -> StepResult:
            try:
                caught_up.result()
            except NotApplied as error:
                if isinstance(denial, NoLeader):
                    raise denial from error
                raise explain_uncertain_denial(denial, error) from error
            return self._route_request(exchange, is_retry=True)

        exchange.may_be_behind = False
        self._node.acl._catch_up().add_done_callback(
            lambda future: self._inbox.post_callback(
                lambda: self._run_request_step(exchange, partial(retry_request, future))
            )
        )

    def _send_error_or_disconnect(self, exchange: HttpExchange, error: HeroctlError) -> None:
        if exchange.request.is_streaming:  # A partial response must not look complete.
            exchange.request.connection.abort()
            return
        # A second response would be taken for that of the next request.
        if exchange.request.is_answered:
            exchange.request.connection.close()
            return
        allowed = (
            self._router.format_allowed_methods(exchange.request.path)
            if error.http_status == 405
            else ""
        )
        exchange.send_error(error, **({"Allow": allowed} if allowed else {}))

    def _route_request(self, exchange: HttpExchange, *, is_retry: bool = False) -> StepResult:
        """Route, authenticate and validate a request as far as possible without its body.

        If `is_retry` is set, the request has already been counted against the rate limit.
        """
        request = exchange.request
        if request.error is not None:
            raise request.error
        route, names = self._router.find_route(request.method, request.path)
        exchange.route = route.template
        if request.query:
            exchange.parse_query()
            route.check_query(exchange.query)
        exchange.may_be_behind = not (is_retry or route.is_public or request.connection.is_local)
        try:
            if is_retry:
                exchange.actor = self._authenticator.authenticate(request)
            else:
                exchange.actor = self._authenticator.admit_request(request, route)
        except NoLeader as error:
            # This node is missing its state. Only a stale read does not wait for a quorum.
            if is_retry or exchange.query.get("consistency") == "stale":
                raise
            self._retry_after_catch_up(exchange, error)
            return None
        if not route.is_public:
            self._unauthenticated.mark_authenticated(request.connection.socket)
            request.connection.set_caller(exchange.actor.name)
        if route.is_long_lived:
            request.connection.reserve_for_long_request()
        if isinstance(route.handler, StreamRoute):
            stream_handler = self._stream_handlers[route.handler]
            self._continue_request_in_task(
                exchange, stream_handler(exchange, exchange.build_call(names))
            )
            return None
        if route.is_read:
            exchange.is_remote_read = not (route.is_public or request.connection.is_local)
        if route.is_streamable and request.method == "GET":
            return self._start_list(exchange, route, exchange.build_call(names))
        if route.is_awaitable and AWAIT_HEADER in request.headers:
            self._start_long_poll(exchange, route, names)
            return None
        if route.method == "GET":
            return self._call_route_handler(exchange, route, names, None)
        if not route.takes_body:
            return self._handle_complete_request(exchange, route, names)
        max_body_bytes = limits.BATCH_BYTES if route is write_batch else self._max_body_bytes
        exchange.check_body_type_and_size(max_body_bytes)
        request.send_100_continue()
        handle_body = partial(self._handle_complete_request, exchange, route, names)
        request.call_when_complete(
            max_body_bytes, partial(self._run_request_step, exchange, handle_body)
        )
        return None

    def _start_list(self, exchange: HttpExchange, route: Route, call: wire.ApiCall) -> StepResult:
        """Answer a short list on the event loop, and pass any other to a thread."""
        headers = exchange.request.headers
        if "x-heroctl-rows" in headers:
            rows = wire.parse_row_count(headers["x-heroctl-rows"])
            is_stored = headers.get(FORM_HEADER.lower()) == STORED_FORM
            call = call._replace(rows=rows, takes_stored_rows=is_stored)

        def read(call: wire.ApiCall) -> StepResult:
            if route.peek is not None and (reply := route.peek(self._node, exchange.actor, call)):
                return reply
            self._continue_request_in_task(exchange, self._lists.send(exchange, route, call))
            return None

        if route.peek is None:
            return read(call)
        step = partial(self._read_on_loop, exchange, read, call)
        return self._queue_on_loop(self._loop_queue, exchange, step)

    def _start_long_poll(self, exchange: HttpExchange, route: Route, names: dict[str, str]) -> None:
        awaited, wait_s = parse_await_header(exchange.request.headers[AWAIT_HEADER])
        call = exchange.build_call(names)._replace(awaited=awaited)
        handler = partial(route.run, self._node, exchange.actor, call)
        run_handler = partial(self._pool.run, exchange.actor.name, handler)
        work = hold_pending_reply(run_handler, self._node.backups._notifier, self._inbox, wait_s)
        self._continue_request_in_task(exchange, work)

    def _handle_complete_request(
        self, exchange: HttpExchange, route: Route, names: dict[str, str]
    ) -> StepResult:
        """Authenticate again, because the token may have been revoked while the body arrived."""
        data = exchange.read_body() if route.takes_body else None
        is_guarded = route.needs_recent_permissions and not exchange.actor.operator
        if is_guarded and not self._revocations.is_state_recent():
            self._write_after_catch_up(exchange, route, names, data)
            return None
        exchange.actor = self._authenticator.authenticate(exchange.request)
        return self._call_route_handler(exchange, route, names, data)

    def _write_after_catch_up(
        self, exchange: HttpExchange, route: Route, names: dict[str, str], data: bytes | None
    ) -> None:
        """Run a write once this node knows whether its token has been revoked."""

        def write(barrier_error: BaseException | None) -> StepResult:
            if barrier_error is not None:
                raise convert_to_write_error(barrier_error)
            exchange.may_be_behind = False
            exchange.actor = self._authenticator.authenticate(exchange.request)
            return self._call_route_handler(exchange, route, names, data)

        self._barriers.call_after_barrier(
            lambda error: self._run_request_step(exchange, partial(write, error))
        )

    def _call_route_handler(
        self, exchange: HttpExchange, route: Route, names: dict[str, str], data: bytes | None
    ) -> StepResult:
        if route.is_point_read and not must_search_allocations(route, exchange.actor, names):
            run = partial(route.run, self._node, exchange.actor)
            read = partial(self._read_on_loop, exchange, run, exchange.build_call(names))
            return self._queue_on_loop(self._loop_queue, exchange, read)

        def run_handler() -> StepResult:
            body = None if data is None else wire.decode_body(data)
            route.check_body(body, names.get("name"))
            call = exchange.build_call(names, body)
            if call.expect is not None and not route.is_conditional:
                raise UsageError("If-Match and If-None-Match are not supported by this route")
            if route.is_bound and exchange.request.method != "GET":
                check = self._raise_if_closing  # It may wait for a listing of any length.
            elif route.is_read:
                check = exchange.request.connection.check_client_connected
            else:  # A write completes even if the client disconnects.
                return route.run(self._node, exchange.actor, call)
            with cancellation_scope(check):
                return route.run(self._node, exchange.actor, call)

        is_small = route is write_batch or len(data or b"") <= _INLINE_BODY_BYTES_MAX
        pool = self._pools_by_route.get(route.id)
        is_waiter = route.is_long_lived or route.is_urgent  # Unless it turns out to be urgent.
        is_cheap = len(data or b"") <= limits.KIB
        queue = self._waiter_queue if is_waiter and is_cheap else self._loop_queue
        if route.is_urgent:
            is_urgent = not is_waiter_report(route, data or b"")
            if "authorization" in (request := exchange.request).headers:  # Others were counted.
                self._authenticator.count_request(request, exchange.actor, is_urgent=is_urgent)
            if is_urgent:
                queue = self._urgent_queue
                pool = self._urgent_pools[route.id]
        if pool is None and route.is_public:  # Health checks are answered even under overload.
            return run_handler()
        if route.is_nonblocking and is_small:
            return self._queue_on_loop(queue, exchange, run_handler)
        work = (pool or self._pool).run(exchange.actor.name, run_handler)
        self._continue_request_in_task(exchange, work)
        return None

    def _queue_on_loop(
        self, queue: FairQueue, exchange: HttpExchange, step: Callable[[], StepResult]
    ) -> StepResult:
        """Run a step that does not block in its caller's turn, which is now unless others wait."""

        def start_step(refusal: Overloaded | None) -> None:
            if refusal is None:
                self._run_request_step(exchange, step)
            else:
                self._refuse_request(exchange, refusal)

        queue.submit(exchange.actor.name, start_step)
        return None

    def _read_on_loop(
        self, exchange: HttpExchange, run: Callable[[wire.ApiCall], StepResult], call: wire.ApiCall
    ) -> StepResult:
        """Run a read without a thread, after a read barrier unless it is stale."""
        if call.is_stale:
            return run(call)

        def read(barrier_error: BaseException | None) -> StepResult:
            if barrier_error is not None:
                raise barrier_error.with_traceback(None)  # Several requests share this error.
            return run(call._replace(has_passed_barrier=True))

        self._barriers.call_after_barrier(
            lambda error: self._run_request_step(exchange, partial(read, error))
        )
        return None

    def _continue_request_in_task(
        self, exchange: HttpExchange, work: Awaitable[StepResult]
    ) -> None:
        async def await_result() -> StepResult:
            return await work

        task = self._loop.create_task(await_result())
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        task.add_done_callback(lambda _: self._run_request_step(exchange, task.result))

    def _release_write_slots(self, caller: str, slots: int) -> None:
        """Admit more writes, but only at the pace of the watchers if those are behind.

        Their queues would otherwise grow until a garbage collection outlasts an election timeout.
        """
        queue = self._loop_queue
        if self._watch_handler.is_behind():
            queue.slots = _PACED_WRITES_IN_FLIGHT
            self._watch_handler.call_after_deliveries(partial(queue.release, caller, slots))
        else:
            queue.slots = WRITES_IN_FLIGHT
            queue.release(caller, slots)

    def _execute_batch(self, exchange: HttpExchange, batch: wire.WriteBatch) -> None:
        def send_reply(reply: wire.ApiReply) -> None:
            self._release_write_slots(caller, slots)
            self._run_request_step(exchange, lambda: reply)

        caller = exchange.actor.name
        slots = _count_write_slots(exchange, len(batch.writes))
        self._loop_queue.hold(caller, slots)
        BatchExecution(self._batch_services, exchange, batch.writes, send_reply).start()

    def _propose_command(self, exchange: HttpExchange, command: Command) -> None:
        """Propose a write and send the response when it completes, without blocking a thread."""
        caller = exchange.actor.name
        slots = _count_write_slots(exchange, 1)
        future = self._node.submit(command, exchange.actor, exchange.request_id)

        def send_outcome() -> None:
            self._release_write_slots(caller, slots)
            self._run_request_step(exchange, partial(_build_write_reply, future, exchange.actor))

        self._loop_queue.hold(caller, slots)
        future.add_done_callback(lambda _: self._inbox.post_callback(send_outcome))


def _count_write_slots(exchange: HttpExchange, write_count: int) -> int:
    """Return a request's part of WRITES_IN_FLIGHT, in which a large write counts once per KiB."""
    return max(1, write_count, exchange.body_bytes // limits.KIB)


def _convert_error(error: Exception) -> HeroctlError:
    """Return the error to report for an exception, and log it if it is unexpected."""
    if isinstance(error, HeroctlError):
        return error
    log.error("internal server error", exc_info=error)
    return HeroctlError("internal server error", hint="see the server's log for details")


def _build_write_reply(future: Future[Outcome], actor: Actor) -> wire.ApiReply:
    # A reused Idempotency-Key returns the outcome of an earlier command, which may be of any kind.
    result = unwrap_outcome(redact_outcome(future.result(), actor))
    return wire.ApiReply(result.to_json(), revision=result.revision)
