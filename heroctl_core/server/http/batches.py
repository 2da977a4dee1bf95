"""Execute the writes of a request to POST /v1/batch, each with its own checks and result.

Each write has its own audit record, but the request log has one line for the batch. For a token's
rate limit, each write after the first counts as a quarter of a request; without a token, as one.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from concurrent.futures import Future
from functools import partial
from types import MappingProxyType
from typing import Final, NamedTuple, cast

from ... import limits
from ...errors import HeroctlError, NotApplied, Overloaded, UsageError
from ...services.access_control.conflict_redaction import redact_outcome
from ...services.writes import PreparedWrite, build_rejection_error
from ...state.commands import Command
from ...state.outcome import Outcome, Rejected
from .. import wire
from ..node_interface import ApiNode
from ..route import Router
from ..schemas import Json
from .auth import RequestAuthenticator
from .exchange import HttpExchange
from .pool import EventLoopInbox

_FIELDS: Final = frozenset({"method", "path", "key", "expect", "body"})
_REQUEST_SHARE: Final = 1 / limits.BATCHED_WRITES_PER_REQUEST
_NO_QUERY: Final = MappingProxyType[str, str]({})


class BatchServices(NamedTuple):
    """The parts of the server that a batch uses.

    `convert_error` returns the error to report for an exception, and logs an unexpected one.
    """

    node: ApiNode
    router: Router
    authenticator: RequestAuthenticator
    inbox: EventLoopInbox
    convert_error: Callable[[Exception], HeroctlError]


class BatchExecution:
    """The writes of one batch. Use it only on the event loop.

    Once a write may have been proposed, the request must not fail as a whole, because a client
    takes that to mean that nothing was applied. Every error therefore becomes one write's result.
    """

    def __init__(
        self,
        services: BatchServices,
        exchange: HttpExchange,
        writes: list[Json],
        on_done: Callable[[wire.ApiReply], None],
    ) -> None:
        self._services = services
        self._exchange = exchange
        self._writes = writes
        self._on_done = on_done
        self._results = [b""] * len(writes)
        self._pending = len(writes) + 1  # `start` holds one count until it has finished.
        self._denials: dict[int, HeroctlError] = {}

    def start(self) -> None:
        """Propose the writes. `on_done` receives the reply when each of them has a result."""
        exchange = self._exchange
        exchange.write_count = len(self._writes)
        self._propose(range(len(self._writes)), is_counted=False)
        exchange.may_be_behind = False
        if self._denials:
            self._services.node.acl._catch_up().add_done_callback(
                lambda done: self._services.inbox.post_callback(partial(self._retry_denied, done))
            )
        self._count_down()

    def _propose(self, indexes: Iterable[int], *, is_counted: bool) -> None:
        """Check the writes at `indexes`, and propose those that pass in one submission."""
        exchange = self._exchange
        services = self._services
        count_request = services.authenticator.count_request
        prepared: dict[int, PreparedWrite] = {}
        for index in indexes:
            try:
                if index and not is_counted:  # The request itself was counted for the first write.
                    count_request(exchange.request, exchange.actor, _REQUEST_SHARE)
                prepared[index] = self._prepare(self._writes[index])
            except Exception as error:  # noqa: BLE001 - it is this write's result
                self._fail(index, error)

        def post_outcomes(futures: list[Future[Outcome]]) -> None:
            services.inbox.post_callback(partial(self._record_outcomes, prepared, futures))

        if not prepared:
            return
        try:
            services.node._command_writer.submit_together(list(prepared.values()), post_outcomes)
        except Overloaded as error:
            for index in prepared:
                self._fail(index, error)

    def _prepare(self, write: Json) -> PreparedWrite:
        """Validate and authorize a write as its own route would."""
        method = write.get("method")
        path = write.get("path")
        expect = write.get("expect")
        if method is None or path is None or "?" in path or not _FIELDS.issuperset(write):
            raise UsageError(
                "a write has a method, a path without a query, and optionally key, expect and body"
            )
        route, names = self._services.router.find_route(method, path)
        if not route.is_batchable:
            raise UsageError(f"{route.method} {route.template} cannot be part of a batch")
        body = write.get("body") if route.takes_body else None
        route.check_body(body, names.get("name"))
        if expect is not None and not route.is_conditional:
            raise UsageError("expect is not supported by this route")
        request_id = wire.parse_idempotency_key(write.get("key"))
        call = wire.ApiCall(names, _NO_QUERY, body, request_id, expect)
        node = self._services.node
        actor = self._exchange.actor
        command = cast("Command", route.run(node, actor, call))
        return node._command_writer.prepare(command, actor, request_id)

    def _retry_denied(self, caught_up: Future[int]) -> None:
        """Check the denied writes again, because a new permission may have arrived by now."""
        exchange = self._exchange
        behind = caught_up.exception()
        if isinstance(behind, Exception):
            for index, denial in self._denials.items():
                self._fail(index, explain_uncertain_denial(denial, behind))
            return
        try:
            exchange.actor = self._services.authenticator.authenticate(exchange.request)
        except Exception as error:  # noqa: BLE001 - it is the result of these writes
            for index in self._denials:
                self._fail(index, error)
        else:
            self._propose(self._denials, is_counted=True)

    def _record_outcomes(self, indexes: Iterable[int], futures: list[Future[Outcome]]) -> None:
        for index, future in zip(indexes, futures, strict=True):
            self._record_outcome(index, future)

    def _record_outcome(self, index: int, future: Future[Outcome]) -> None:
        try:
            outcome = future.result()
        except Exception as error:  # noqa: BLE001 - it is this write's result
            self._fail(index, error)
            return
        # A reused key returns the outcome of an earlier command, which may be of any kind.
        outcome = redact_outcome(outcome, self._exchange.actor)
        if isinstance(outcome, Rejected):
            self._fail(index, build_rejection_error(outcome))
        else:
            self._results[index] = b'{"revision":%d}' % outcome.revision
            self._count_down()

    def _fail(self, index: int, cause: Exception) -> None:
        error = self._services.convert_error(cause)
        if error.reason == "denied" and self._exchange.may_be_behind:
            self._denials[index] = error
            return
        self._exchange.log_failed_write(error)
        self._results[index] = wire.encode(wire.build_problem_document(error))
        self._count_down()

    def _count_down(self) -> None:
        self._pending -= 1
        if not self._pending:
            self._on_done(wire.ApiReply(b'{"items":[%b]}' % b",".join(self._results)))


def explain_uncertain_denial(denial: HeroctlError, cause: Exception) -> Exception:
    """Return the error for a denial that the node could not confirm, because of `cause`."""
    if not isinstance(cause, NotApplied):
        return cause
    message = f"{denial.message}, but this node may be out of date: {cause.message}"
    return NotApplied(message, hint=cause.hint)
