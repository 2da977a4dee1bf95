"""From a request to an answer: who may ask, which page it is, and what it becomes as HTML.

Knows nothing of sockets and threads (web.py).
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final
from urllib.parse import parse_qsl, unquote, urlsplit

from heroctl_core.base.clock import SystemClock
from heroctl_core.client.http_client import Client
from heroctl_core.errors import CommandRejected, HeroctlError, UsageError

from . import guards
from .cluster import Cluster
from .layout import Frame, describe_copy_age, frame
from .page import Page, Request
from .pages import access, audit, backups, ingress, job, jobs, locks, machines, overview, secrets
from .rendering import render

Read = Callable[[Cluster, Request], Page]
Act = Callable[[Cluster, Request], None]

# First part of the path, and whether the name of one thing follows.
_PAGES: Final[Mapping[tuple[str, bool], Read]] = {
    ("overview", False): overview.read,
    ("backups", False): backups.read,
    ("jobs", False): jobs.read,
    ("jobs", True): job.read,
    ("machines", False): machines.read,
    ("ingress", False): ingress.read,
    ("locks", False): locks.read,
    ("secrets", False): secrets.read,
    ("secrets", True): secrets.read_one,
    ("access", False): access.read,
    ("audit", False): audit.read,
}
_ACTIONS: Final[Mapping[tuple[str, bool], Act]] = {
    ("overview", False): overview.act,
    ("backups", False): backups.act,
    ("jobs", True): job.act,
    ("secrets", True): secrets.act,
}
_REFUSALS: Final = {"denied": "You may not do that", "not_found": "That does not exist"}
_FIRST: Final = "/overview"
_TYPES: Final = {
    ".css": "text/css; charset=utf-8",
    ".js": "text/javascript; charset=utf-8",
    ".svg": "image/svg+xml",
}
_STATIC: Final[Mapping[str, Path]] = {
    path.name: path for path in (Path(__file__).parent / "static").iterdir()
}


@dataclass(frozen=True, slots=True)
class Response:
    """An answer to a browser. Each one has the headers of guards.HEADERS, too. `body`: in pieces
    when they come one by one."""

    status: int
    body: bytes | Iterable[bytes] = b""
    headers: Mapping[str, str] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class Message:
    """A page with a few words and what to do."""

    text: str
    hint: str = ""


class Application:
    """The console of one process. `client` has the rights of its user; `connects` opens another one
    for each stream. Calls may overlap."""

    def __init__(
        self, session: guards.Session, client: Client, connects: Callable[[], Client]
    ) -> None:
        self._session = session
        self._client = client
        self._connects = connects

    def answer(
        self, method: str, target: str, headers: Mapping[str, str], body: bytes, user: int | None
    ) -> Response:
        """What a browser of that user gets for one request."""
        if not guards.is_here(headers.get("Host")):
            return _refused(421, "This name does not lead to the console", "Open it by its link.")
        try:
            url = urlsplit(target)
            query = dict(parse_qsl(url.query, errors="strict"))
            names = [unquote(part, errors="strict") for part in url.path.split("/")[1:]]
        except ValueError:
            return _refused(400, "This address cannot be read")
        if names[0] == "static":
            return _static("/".join(names[1:]))
        if not self._session.knows(headers.get("Cookie"), user):
            return self._enter(query.get("key", "") if url.path == "/" else "", user)
        if url.path == "/":
            return Response(303, headers={"Location": _FIRST})
        if url.path == "/changes":
            events = {"Content-Type": "text/event-stream", "X-Accel-Buffering": "no"}
            return Response(200, self._changes(query.get("prefix", "")), events)
        form = dict(parse_qsl(body.decode(errors="replace"))) if method == "POST" else {}
        request = Request(url.path, "/".join(names[1:]), query, form, SystemClock().time_ms())
        place = names[0], len(names) > 1
        if method != "POST":
            return self._page(request, _PAGES.get(place))
        if not self._session.made(url.path, form.get("token", "")):
            return _refused(403, "This was not sent by the page", "Load the page, and try again.")
        return self._act(request, _ACTIONS.get(place))

    def _enter(self, key: str, user: int | None) -> Response:
        """Lets in who has the link. The page leads on by itself: after a redirect the browser would
        keep the cookie back when the link was clicked in another page."""
        if not key:
            return _refused(
                403,
                "This console is not open in this browser",
                "Open its link, or type heroctl ui for another one.",
            )
        cookie = self._session.opened_by(key, user)
        if cookie is None:
            return _refused(
                403,
                "This link has been used",
                "It opens the console once. If that was not you, end heroctl ui with Ctrl-C; "
                "type heroctl ui for another link.",
            )
        return _html(200, "enter.html", {}, {"Set-Cookie": cookie})

    def _changes(self, prefix: str) -> Iterator[bytes]:
        """A server-sent event whenever something changes, and a sign of life in between, until the
        node ends it. The browser comes back by itself."""
        with suppress(HeroctlError), self._connects() as client:
            for event in client.events("/v1/watch", {"prefix": prefix}):
                yield b":\n\n" if event.name == "bookmark" else b"data:\n\n"

    def _act(self, request: Request, act: Act | None) -> Response:
        """Does what a form asks for, then shows its page."""
        if act is None:
            return _refused(405, "There is nothing to change here")
        try:
            act(Cluster(self._client), request)
        except HeroctlError as error:
            failed = _failed(error)
            return self._page(request, lambda *_: failed, is_live=False)  # it stays to be read
        return Response(303, headers={"Location": request.path})

    def _page(self, request: Request, read: Read | None, *, is_live: bool = True) -> Response:
        rail: Frame | None = None
        cluster: Cluster | None = None
        try:
            cluster = Cluster(self._client)
            rail = frame(cluster.status, request.now_ms)
            page = _missing() if read is None else read(cluster, request)
        except HeroctlError as error:
            page = _failed(error)
        return _html(
            page.status,
            page.template,
            {
                "title": page.title,
                "page": page.model,
                "watch": page.watch,
                "frame": rail,
                "is_live": is_live,
                "copy_age": describe_copy_age(cluster.age_s if cluster else None),
                "path": request.path,
                "token": self._session.token_of(request.path),
                "now_ms": request.now_ms,
            },
        )


def _missing() -> Page:
    return Page("There is no such page", "message.html", Message("The menu has all pages."), 404)


def _failed(error: HeroctlError) -> Page:
    """The page instead of one that the cluster did not give."""
    title = "No answer from the cluster"
    if isinstance(error, CommandRejected | UsageError):
        reason = getattr(error, "reason", "")
        title = _REFUSALS.get(reason, "The cluster refused that")
    told = Message(error.message, error.hint or "")
    return Page(title, "message.html", told, error.http_status)


def _refused(status: int, title: str, hint: str = "") -> Response:
    page = {"title": title, "page": Message(hint), "path": "/", "watch": ""}
    values = {**page, "frame": None, "is_live": False}
    return _html(status, "message.html", values)


def _html(
    status: int, template: str, values: Mapping[str, Any], headers: Mapping[str, str] | None = None
) -> Response:
    told = {"Content-Type": "text/html; charset=utf-8", **(headers or {})}
    return Response(status, render(template, values).encode(), told)


def _static(name: str) -> Response:
    path = _STATIC.get(name)
    if path is None:
        return _refused(404, "There is no such file")
    return Response(200, path.read_bytes(), {"Content-Type": _TYPES[path.suffix]})
