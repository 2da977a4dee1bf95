"""From a request to its answer: finds the route, asks who calls, runs the route's function."""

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
from ...base.cancellation import awaited
from ...catalogue.access_control.authorization import Actor
from ...catalogue.access_control.conflict_redaction import redact_outcome
from ...catalogue.writes import written
from ...config.model import Limits
from ...errors import HeroctlError, NotApplied, UsageError
from ...state.commands import Command
from ...state.outcome import Outcome
from .. import wire
from ..node_interface import Node
from ..route import Route, Router, Stream
from ..routes import ROUTES, require_token_for_metrics
from .auth import Callers
from .exchange import Exchange, Position
from .listeners import Strangers
from .pool import Inbox, Pool
from .request import Request
from .transfers import Transfers
from .watching import Watching


class Discreet(logging.Filter):
    """Puts the kinds and places of errors in the place of their words, in one line: those may quote
    a request, with a token or a secret in it, and so may each line of a traceback."""

    def filter(self, record: logging.LogRecord) -> bool:
        """False for a connection that ended: that is the client's matter."""
        error = record.exc_info[1] if record.exc_info else None
        if error is None:
            return True
        record.exc_info = None
        record.msg, record.args = "%s: %s", (record.getMessage(), _origins(error))
        return not isinstance(error, ConnectionError)


def _origins(error: BaseException) -> str:
    """The kind of an error and of those behind it, each with where it came from."""
    cause = error.__cause__ or error.__context__
    frames = traceback.extract_tb(error.__traceback__)
    places = " > ".join(f"{Path(frame.filename).name}:{frame.lineno}" for frame in frames)
    behind = f", after {_origins(cause)}" if cause is not None else ""
    return f"{type(error).__name__} at {places or 'no place'}{behind}"


log = logging.getLogger("heroctl.api.http")
log.addFilter(Discreet())
_BYTES_ON_LOOP: Final = 16 * limits.KIB  # to decode so many takes half a millisecond

Next = wire.Reply | Command | None  # None: somebody else goes on with it
Conversation = Callable[[Exchange, wire.Call], Awaitable[wire.Reply | None]]


class Dispatcher:
    """Answers every request of one server, on its loop."""

    def __init__(
        self,
        node: Node,
        loop: asyncio.AbstractEventLoop,
        limit: Limits,
        strangers: Strangers,
        *,
        metrics_require_token: bool,
    ) -> None:
        routes = map(require_token_for_metrics, ROUTES) if metrics_require_token else ROUTES
        self._router = Router(routes)
        self._node = node
        self._loop = loop
        self._inbox = Inbox(loop)
        self._body_bytes = limit.api_body_bytes
        self._callers = Callers(node, limit)
        self._strangers = strangers
        self._position = Position(node)
        self._pool = Pool("api", limit.api_threads)
        self._scrapes = Pool("metrics", 1)
        self._transfers = Transfers(node, self._callers)
        self._watching = Watching(node, self._pool, self._callers, self._inbox)
        self.end_watches = self._watching.end
        self._tasks: set[asyncio.Task[Next]] = set()  # the loop alone would forget them
        self._streams: dict[Stream, Conversation] = {
            Stream.WATCH: self._watching,
            Stream.SNAPSHOT: self._transfers.snapshot,
            Stream.EXPORT: self._transfers.export,
            Stream.DRILL: self._transfers.drill,
            Stream.RESTORE: self._transfers.restore,
            Stream.RESTORE_ONLINE: self._transfers.restore_online,
        }

    def answer(self, request: Request) -> None:
        """Answers it, now or later; an error of ours is a problem document."""
        exchange = Exchange(request, self._position)
        self._go_on(exchange, partial(self._begin, exchange))

    def use(self, limit: Limits) -> None:
        """Other limits for the requests that come from now on."""
        self._body_bytes = limit.api_body_bytes
        self._callers.use(limit)
        self._pool.resize(limit.api_threads)

    def close(self) -> None:
        """Returns when no thread works for it any more."""
        self._pool.close()
        self._scrapes.close()
        self._transfers.close()

    def _go_on(self, exchange: Exchange, step: Callable[[], Next]) -> None:
        """Takes the next step with a request, and does what follows from it."""
        try:
            found = step()
            if isinstance(found, wire.Reply):
                exchange.answer(found)
            elif found is not None:
                self._propose(exchange, found)
        except HeroctlError as error:
            if error.reason == "denied" and exchange.may_be_behind:
                self._begin_again(exchange, error)
            else:
                self._refuse(exchange, error)
        except (ConnectionError, asyncio.CancelledError):
            exchange.request.connection.abort()  # the client has gone, or the server stops
        except Exception:
            log.exception("a defect of the server")
            defect = HeroctlError("a defect of the server", hint="its log says where")
            self._refuse(exchange, defect)

    def _begin_again(self, exchange: Exchange, denial: HeroctlError) -> None:
        """Looks once more at who may do this when this node shows what the cluster has: a client
        gives up for good when it is denied, and the token or a policy may not be here yet."""

        def step(caught_up: Future[int]) -> Next:
            try:
                caught_up.result()
            except NotApplied as error:
                told = f"{denial.message}, as far as this node knows: {error.message}"
                raise NotApplied(told, hint=error.hint) from error
            return self._begin(exchange, again=True)

        exchange.may_be_behind = False
        self._node.acl.catch_up().add_done_callback(
            lambda future: self._inbox.post(lambda: self._go_on(exchange, partial(step, future)))
        )

    def _refuse(self, exchange: Exchange, error: HeroctlError) -> None:
        if exchange.request.is_begun:  # half an answer is there, which must not look whole
            exchange.request.connection.abort()
            return
        if exchange.request.is_answered:  # another one would be taken for that of the next request
            exchange.request.connection.close()
            return
        allowed = self._router.allowed(exchange.request.path) if error.http_status == 405 else ""
        exchange.refuse(error, **({"Allow": allowed} if allowed else {}))

    def _begin(self, exchange: Exchange, *, again: bool = False) -> Next:
        """Whatever can be said before the body has come. `again`: the request has been counted."""
        request = exchange.request
        if request.fault is not None:
            raise request.fault
        route, names = self._router.find(request.method, request.path)
        exchange.route = route.template
        if request.query:
            exchange.read_query()
            route.check_query(exchange.query)
        exchange.may_be_behind = not (again or route.is_open or request.connection.is_local)
        who = self._callers.who if again else partial(self._callers.check, is_open=route.is_open)
        exchange.actor = who(request)
        if not route.is_open:
            self._strangers.recognise(request.connection.socket)
            request.connection.recognise(exchange.actor.name)
        if isinstance(route.function, Stream):
            conversation = self._streams[route.function]
            self._later(exchange, conversation(exchange, exchange.call(names)))
            return None
        if not route.takes_body:
            return self._call(exchange, route, names, None)
        exchange.check_body(self._body_bytes)
        request.invite_body()
        request.when_whole(
            self._body_bytes,
            lambda: self._go_on(exchange, partial(self._read, exchange, route, names)),
        )
        return None

    def _read(self, exchange: Exchange, route: Route, names: dict[str, str]) -> Next:
        data = exchange.take_body()
        exchange.actor = self._callers.who(exchange.request)  # a token may have gone meanwhile
        return self._call(exchange, route, names, data)

    def _call(
        self, exchange: Exchange, route: Route, names: dict[str, str], data: bytes | None
    ) -> Next:
        function = route.function
        assert not isinstance(function, Stream)

        def run() -> wire.Reply | Command:
            body = None if data is None else wire.decode_body(data)
            route.check_body(body, names.get("name"))
            call = exchange.call(names, body)
            if call.expect is not None and not route.is_conditional:
                raise UsageError("If-Match and If-None-Match have no meaning here")
            if exchange.request.method != "GET":  # a write is done, whoever waits for it
                return function(self._node, exchange.actor, call)
            with awaited(exchange.request.connection.check_open):
                return function(self._node, exchange.actor, call)

        if route.is_scrape:
            self._later(exchange, self._scrapes.run(run))
            return None
        # Health must be told also when every thread is busy.
        if route.is_open or (route.is_quick and len(data or b"") <= _BYTES_ON_LOOP):
            return run()
        self._later(exchange, self._pool.run(run))
        return None

    def _later(self, exchange: Exchange, work: Awaitable[Next]) -> None:
        async def wait() -> Next:
            return await work

        task = self._loop.create_task(wait())
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        task.add_done_callback(lambda _: self._go_on(exchange, task.result))

    def _propose(self, exchange: Exchange, command: Command) -> None:
        """Has the answer sent when the write has its outcome. No thread waits for it."""

        def ended(future: Future[Outcome]) -> None:
            self._inbox.post(
                lambda: self._go_on(exchange, partial(_outcome, future, exchange.actor))
            )

        self._node.submit(command, exchange.actor, exchange.request_id).add_done_callback(ended)


def _outcome(future: Future[Outcome], actor: Actor) -> wire.Reply:
    # A reused Idempotency-Key returns the outcome of an earlier command, which may be of any kind.
    done = written(redact_outcome(future.result(), actor))
    return wire.Reply(done.to_json(), revision=done.revision)
