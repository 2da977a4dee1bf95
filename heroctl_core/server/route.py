"""The definition of an API route, and the router that matches requests to routes."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from concurrent.futures import Future
from dataclasses import field
from enum import Enum
from functools import cached_property
from urllib.parse import unquote

from .. import limits
from ..base.deferred import dataclass
from ..base.quoting import shorten
from ..base.redaction import redact
from ..errors import CommandRejected, UsageError
from ..services.access_control.authorization import Actor
from ..state.commands import Command
from .node_interface import ApiNode
from .query import Query
from .schemas import JsonSchema, to_json_schema
from .validation import SchemaValidator, compile_schema
from .wire import ApiCall, ApiReply, WriteBatch

HandlerResult = ApiReply | Command | WriteBatch | Future[ApiReply]
RouteHandler = Callable[[ApiNode, Actor, ApiCall], HandlerResult]


class StreamRoute(Enum):
    """The handlers of the streaming routes, which are in http/. Each value is a summary."""

    WATCH = "Stream changes as server-sent events, from a cursor or from now on."
    SNAPSHOT = "Download a verified snapshot, with its digest."
    EXPORT = "Download the latest stored state, or that of a time or revision, as an archive."
    RESTORE_ONLINE = "Replace the state of the whole cluster with the archive in the body."
    DRILL = "Run a restore test of the archive in the body, on a cluster that may be wiped."
    RESTORE = "Bootstrap a new single-node cluster on this node from the archive in the body."


class Retry(Enum):
    """Whether a client may repeat a request whose outcome is unknown."""

    SAFE = "yes"  # Repeating it changes nothing.
    WITH_KEY = "with its key"  # It is applied once per Idempotency-Key.
    MANUAL = "manually, with its key"  # It is also applied once, but our clients do not repeat it.
    NEVER = "no"


@dataclass(frozen=True)
class Route:
    """One method and path of the API, as `declaration.operation` builds it.

    Attributes:
        path: The path, which may end with a `{name}` or `{name:.+}` parameter.
        handler: Returns the reply, a future for it, or a command to propose for the actor.
        id: The operation id, which becomes a method name in generated clients.
        summary: The description for OpenAPI and the reference page.
        permission: What the caller needs, for the reference page: "ACTION on RESOURCE", "none",
            "any token", "the machine's operator" or a description. It enforces nothing;
            tests/unit/server/test_permissions.py compares it with a running server.
        retry: Whether a client may repeat the request.
        query: The allowed query parameters.
        takes: The type of the request body; see schemas.py.
        returns: The type of the response body.
        peek: Answers a short list on the event loop after the read barrier, or returns None.
        is_public: The route can be called without a token.
        is_nonblocking: The handler never blocks, so it can run on the event loop.
        is_point_read: The handler reads one row and blocks only for the read barrier, so it runs
            on the event loop after a shared barrier.
        is_batchable: The route can be part of POST /v1/batch. Its handler must return a command
            without blocking.
        is_streamable: The route supports X-Heroctl-Rows; see pages.py.
        is_scrape: The handler runs on a dedicated thread, so that it delays no other request.
        is_urgent: A lease or a machine depends on the request, so it waits behind no other route.
        is_long_lived: The request stays open while it waits for an event.
        is_awaitable: A client may have a pending reply held back; see http/long_polls.py.
        is_conditional: The route supports If-Match and If-None-Match.
        is_bound: A client must not fail over, because the request concerns the node that receives
            it, or makes that node query its destinations, which is slow.
        is_query: The route only reads the state, although its method is POST.
        is_exempt_from_catch_up: A node that is behind runs the request immediately, so it may
            accept a revoked token. This is for lock renewals and for requests that need no quorum.
    """

    method: str
    path: str
    handler: RouteHandler | StreamRoute
    id: str
    summary: str
    permission: str
    retry: Retry
    query: Mapping[str, Query]
    takes: object
    returns: object
    peek: Callable[[ApiNode, Actor, ApiCall], ApiReply | None] | None
    is_public: bool = False
    is_nonblocking: bool = False
    is_point_read: bool = False
    is_batchable: bool = False
    is_streamable: bool = False
    is_scrape: bool = False
    is_urgent: bool = False
    is_long_lived: bool = False
    is_awaitable: bool = False
    is_conditional: bool = False
    is_bound: bool = False
    is_query: bool = False
    is_exempt_from_catch_up: bool = False

    @cached_property
    def is_read(self) -> bool:
        return self.method == "GET" or self.is_query

    @cached_property
    def needs_recent_permissions(self) -> bool:
        """Whether a node that is behind must catch up before it checks the caller's token."""
        return not (self.is_read or self.is_public or self.is_exempt_from_catch_up)

    # The schemas are built on first use, so that they do not delay the start of a node.
    @cached_property
    def body(self) -> JsonSchema:
        return to_json_schema(self.takes)

    @property
    def response(self) -> JsonSchema:
        return to_json_schema(self.returns)

    @cached_property
    def _validator(self) -> SchemaValidator | None:
        return compile_schema(self.body)

    @property
    def template(self) -> str:
        """The path as it appears in documentation, without parameter patterns."""
        return self.path.replace(":.+}", "}")

    @property
    def takes_body(self) -> bool:
        return self.method in ("PUT", "POST")

    @property
    def is_list(self) -> bool:
        """Whether the route returns a page of items, which can take much CPU time."""
        return "limit" in self.query

    @property
    def headers(self) -> tuple[str, ...]:
        """The names of the request headers that the route supports, besides Authorization."""
        if self.is_streamable:
            return ("X-Heroctl-Rows",)
        conditions = ("If-Match", "If-None-Match") if self.is_conditional else ()
        has_key = self.retry in (Retry.WITH_KEY, Retry.MANUAL)
        return (*conditions, "Idempotency-Key") if has_key else conditions

    def run(self, node: ApiNode, actor: Actor, call: ApiCall) -> HandlerResult:
        """Call the handler of this non-streaming route and return its result.

        The caller must already have validated the request body with `check_body`.
        """
        assert callable(self.handler)
        return self.handler(node, actor, call)

    def check_body(self, body: object, name: str | None) -> None:
        """Raise CommandRejected if the type of a value in the body does not match its schema."""
        if self._validator is not None:
            self._validator.check(body, name)

    def check_query(self, names: Iterable[str]) -> None:
        """Raise UsageError for an unknown query parameter, so that a typo is not ignored.

        `label.KEY` in the allowed parameters stands for any label.
        """
        for name in names:
            if ("label.KEY" if name.startswith("label.") else name) not in self.query:
                choices = ", ".join(self.query) or "none"
                raise UsageError(f"unknown query parameter {name[:40]!r}; allowed: {choices}")


@dataclass(frozen=True, slots=True)
class _PathRoutes:
    """The routes of one path, by method.

    `name` is the path's trailing parameter, if any. Its value may contain slashes only if
    `allows_slashes` is set, which corresponds to `{NAME:.+}` instead of `{NAME}`.
    """

    name: str = ""
    allows_slashes: bool = False
    routes: dict[str, Route] = field(default_factory=dict)


class Router:
    """Finds the route for a request, and distinguishes a wrong method from a wrong path.

    Paths are matched before percent-decoding, because a name may contain a slash.
    """

    def __init__(self, routes: Iterable[Route]) -> None:
        # The key is the part of the path before any parameter.
        self._paths: dict[str, _PathRoutes] = {}
        for route in routes:
            start, _, parameter = route.path.partition("{")
            name, _, pattern = parameter.removesuffix("}").partition(":")
            path = self._paths.setdefault(start, _PathRoutes(name, bool(pattern)))
            path.routes[route.method] = route
            if route.method == "GET" and not isinstance(route.handler, StreamRoute):
                path.routes["HEAD"] = route  # The response is sent without its body.

    def find_route(self, method: str, raw_path: str) -> tuple[Route, dict[str, str]]:
        """Return the route for a method and an undecoded path, and the path's parameters.

        Raises:
            NotFound: No route matches. The status is 405 if the path
                exists for another method.
        """
        path, names = self._match_path(raw_path)
        route = path.routes.get(method)
        if route is not None:
            return route, names
        request = f"{method} {_decode_path(raw_path)}"
        error = CommandRejected("not_found", f"no route {request}")
        error._unknown_route = shorten(redact(request), limits.REJECTION_CHARACTERS)
        if path.routes:
            error.hint = f"allowed: {self.format_allowed_methods(raw_path)}"
            error.http_status = 405
        raise error

    def format_allowed_methods(self, raw_path: str) -> str:
        """Return the methods that a path supports, formatted for the Allow header."""
        return ", ".join(sorted(self._match_path(raw_path)[0].routes))

    def _match_path(self, raw_path: str) -> tuple[_PathRoutes, dict[str, str]]:
        """Return the routes of a path and its parameters. An unknown path has no routes."""
        path = self._paths.get(raw_path)
        if path is not None and not path.name:
            return path, {}
        end = raw_path.find("/", 1) + 1
        while end:
            path = self._paths.get(raw_path[:end])
            name = raw_path[end:]
            if path is not None and path.name and name and (path.allows_slashes or "/" not in name):
                return path, {path.name: _decode_path(name)}
            end = raw_path.find("/", end) + 1
        return _PathRoutes(), {}


def _decode_path(raw_path: str) -> str:
    try:
        return unquote(raw_path, errors="strict")
    except UnicodeDecodeError as error:
        raise UsageError("the path is not valid UTF-8") from error
