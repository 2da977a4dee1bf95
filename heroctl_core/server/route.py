"""One line of the API: where it is, what it does, and what goes in and out; and how a request finds
its line."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from enum import Enum
from urllib.parse import unquote

from ..catalogue.access_control.authorization import Actor
from ..errors import CommandRejected, UsageError
from ..state.commands import Command
from . import schemas
from .node_interface import Node
from .schemas import Schema
from .validation import Validator, compile_schema
from .wire import Call, Reply

Function = Callable[[Node, Actor, Call], Reply | Command]


class Stream(Enum):
    """What is no function from a call to a reply, but a conversation (http/)."""

    WATCH = "Changes as server-sent events, from a cursor or from now on."
    SNAPSHOT = "A verified snapshot, with its digest."
    EXPORT = "Download the latest stored state, or that of a time or revision, as an archive."
    RESTORE_ONLINE = "Replaces the state of the whole cluster by the archive in the body."
    DRILL = "A restore test of the archive in the body, in a cluster that may be wiped."
    RESTORE = "Makes this node a cluster of its own, from the archive in the body."


@dataclass(frozen=True, slots=True)
class Route:
    """`function` gives the reply, or a command that is then proposed for the actor.

    `is_open`: anybody may call it, also without a token. `is_quick`: it never waits, so it needs no
    thread. `is_conditional`: it looks at the revision that the caller expects. `is_once`: a write
    that is repeated with its Idempotency-Key is done once. `query` has words of shapes.QUERY,
    `body` and `answer` are JSON schemas.
    """

    method: str
    path: str
    function: Function | Stream
    is_open: bool = False
    is_quick: bool = False
    is_scrape: bool = False  # runs on a thread of its own, so that it delays no other request
    is_conditional: bool = False
    is_once: bool = False
    query: str = ""
    body: Schema = field(default_factory=lambda: schemas.ANY)
    answer: Schema = field(default_factory=lambda: schemas.ANY)
    _validator: Validator | None = field(init=False, repr=False, compare=False)

    def __post_init__(self) -> None:
        object.__setattr__(self, "_validator", compile_schema(self.body))

    @property
    def template(self) -> str:
        """Its path as people write it."""
        return self.path.replace(":.+}", "}")

    @property
    def takes_body(self) -> bool:
        """True for writes with a JSON document."""
        return self.method in ("PUT", "POST")

    @property
    def headers(self) -> tuple[str, ...]:
        """What it looks at beside the token."""
        conditions = ("If-Match", "If-None-Match") if self.is_conditional else ()
        return (*conditions, "Idempotency-Key") if self.is_once else conditions

    def check_body(self, body: object, name: str | None) -> None:
        """Raise CommandRejected if a value in the body has another type than its schema says."""
        if self._validator is not None:
            self._validator.check(body, name)

    def check_query(self, given: Iterable[str]) -> None:
        """UsageError for a parameter that this call does not know: a mistyped one must not be
        dropped. `label.KEY` is any label."""
        allowed = self.query.split()
        for name in given:
            if ("label.KEY" if name.startswith("label.") else name) not in allowed:
                told = ", ".join(allowed) or "none"
                raise UsageError(f"unknown query parameter {name[:40]!r}; allowed: {told}")

    @property
    def summary(self) -> str:
        """What it does, in one sentence."""
        if isinstance(self.function, Stream):
            return self.function.value
        first, _, _ = (self.function.__doc__ or "").partition("\n\n")
        return " ".join(first.split())  # Python 3.13 takes the indentation away, 3.11 does not


@dataclass(frozen=True, slots=True)
class _Place:
    """What can be done at one path, by method. A name at its end may have slashes when `is_deep`:
    `{NAME:.+}`, and none otherwise: `{NAME}`."""

    name: str = ""
    is_deep: bool = False
    routes: dict[str, Route] = field(default_factory=dict)


class Router:
    """Finds routes of a table. A path is compared as it was sent, and its name decoded afterwards:
    names may have a slash in them. A wrong method is told from a wrong path."""

    def __init__(self, routes: Iterable[Route]) -> None:
        self._paths: dict[str, _Place] = {}  # by the path, or by what stands before its name
        for route in routes:
            start, _, place = route.path.partition("{")
            name, _, pattern = place.removesuffix("}").partition(":")
            path = self._paths.setdefault(start, _Place(name, bool(pattern)))
            path.routes[route.method] = route
            if route.method == "GET" and not isinstance(route.function, Stream):
                path.routes["HEAD"] = route  # whose body is not sent

    def find(self, method: str, sent: str) -> tuple[Route, dict[str, str]]:
        """The route of a path as it was sent, and the name in it. CommandRejected not_found, with
        the status 405 where there is something, but not for this method."""
        path, names = self._at(sent)
        route = path.routes.get(method)
        if route is not None:
            return route, names
        error = CommandRejected("not_found", f"no route {method} {_decoded(sent)}")
        if path.routes:
            error.hint = f"allowed: {self.allowed(sent)}"
            error.http_status = 405
        raise error

    def allowed(self, sent: str) -> str:
        """The methods of a path, for the header Allow."""
        return ", ".join(sorted(self._at(sent)[0].routes))

    def _at(self, sent: str) -> tuple[_Place, dict[str, str]]:
        """The path, without any route when there is none, and the name in it."""
        path = self._paths.get(sent)
        if path is not None and not path.name:
            return path, {}
        end = sent.find("/", 1) + 1
        while end:
            path, name = self._paths.get(sent[:end]), sent[end:]
            if path is not None and path.name and name and (path.is_deep or "/" not in name):
                return path, {path.name: _decoded(name)}
            end = sent.find("/", end) + 1
        return _Place(), {}


def _decoded(sent: str) -> str:
    try:
        return unquote(sent, errors="strict")
    except UnicodeDecodeError as error:
        raise UsageError("the path is not UTF-8") from error
