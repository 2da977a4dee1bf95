"""Request handling for the console: authentication, page routing and HTML responses.

Sockets and threads are handled in web.py.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final
from urllib.parse import parse_qsl, unquote, urlencode, urlsplit

from heroctl_core import Client
from heroctl_core.base.clock import SystemClock
from heroctl_core.errors import HeroctlError

from ..cluster.selection import ClusterSelection
from . import guards
from .cluster import ClusterApi
from .failures import MessagePage, build_error_page, build_failed_action_page
from .layout import Sidebar, build_sidebar, describe_local_state_age
from .page import ConsolePage, PageRequest
from .pages import (
    access,
    audit,
    backups,
    ingress,
    job,
    jobs,
    locks,
    machines,
    overview,
    secrets,
    settings,
    task,
    tokens,
    undo,
)
from .rendering import render
from .submissions import ActionResult, FormSubmissions

PageLoader = Callable[[ClusterApi, PageRequest], ConsolePage]
FormHandler = Callable[[Client, PageRequest], ActionResult]

# The key is the first path segment and whether a resource name follows it.
_PAGES: Final[Mapping[tuple[str, bool], PageLoader]] = {
    ("overview", False): overview.load_overview_page,
    ("jobs", False): jobs.load_jobs_page,
    ("jobs", True): job.load_job_page,
    ("machines", False): machines.load_machines_page,
    ("ingress", False): ingress.load_ingress_page,
    ("locks", False): locks.load_locks_page,
    ("locks", True): locks.load_lock_page,
    ("tasks", True): task.load_task_page,
    ("settings", False): settings.load_settings_page,
    ("settings", True): settings.load_setting_page,
    ("secrets", False): secrets.load_secrets_page,
    ("secrets", True): secrets.load_secret_page,
    ("access", False): access.load_access_page,
    ("tokens", False): tokens.load_tokens_page,
    ("audit", False): audit.load_audit_page,
    ("audit", True): undo.load_undo_page,
}
_ACTIONS: Final[Mapping[tuple[str, bool], FormHandler]] = {
    ("overview", False): overview.acknowledge_alert,
    ("backups", False): backups.start_backup_or_test,
    ("jobs", True): job.revert_job,
    ("locks", True): locks.break_lock,
    ("tasks", True): task.control_task,
    ("settings", True): settings.change_setting,
    ("secrets", True): secrets.revert_secret,
}
_EMPTY_PAGE: Final = ConsolePage("", "base.html", None)
_HOME_PATH: Final = "/overview"
_EDIT: Final = "edit"
_CONTENT_TYPES: Final = {
    ".css": "text/css; charset=utf-8",
    ".js": "text/javascript; charset=utf-8",
    ".svg": "image/svg+xml",
}
_STATIC_FILES: Final[Mapping[str, Path]] = {
    path.name: path for path in (Path(__file__).parent / "static").iterdir()
}


@dataclass(frozen=True, slots=True)
class ConsoleResponse:
    """An HTTP response to the browser.

    `body` is an iterable of chunks for a streamed response. The server adds `guards.HEADERS` to
    every response.
    """

    status: int
    body: bytes | Iterable[bytes] = b""
    headers: Mapping[str, str] = field(default_factory=dict)


class ConsoleApplication:
    """The console's request handler. It can serve concurrent requests.

    `client` has the permissions of the user who started the console. `connect` opens another client
    for each event stream. `selection` is added to the commands that the pages print.
    """

    def __init__(
        self,
        session: guards.ConsoleSession,
        client: Client,
        connect: Callable[[], Client],
        selection: ClusterSelection,
    ) -> None:
        self._session = session
        self._client = client
        self._connect = connect
        self._selection = selection
        self._pages = _create_page_loaders()
        self._submissions = FormSubmissions()

    def handle_request(
        self, method: str, target: str, headers: Mapping[str, str], body: bytes, user: int | None
    ) -> ConsoleResponse:
        """Return the response to one request from a browser that runs as the local `user`."""
        if not guards.is_loopback_host(headers.get("Host")):
            return _build_error_response(
                421, "Unrecognized host name", "Open the link that heroctl ui printed."
            )
        try:
            url = urlsplit(target)
            query = dict(parse_qsl(url.query, errors="strict"))
            names = [unquote(part, errors="strict") for part in url.path.split("/")[1:]]
        except ValueError:
            return _build_error_response(400, "Invalid URL")
        if names[0] == "static":
            return _serve_static_file("/".join(names[1:]))
        if not self._session.is_authenticated(headers.get("Cookie"), user):
            return self._log_in(query.get("key", "") if url.path == "/" else "", user)
        if url.path == "/":
            return ConsoleResponse(303, headers={"Location": _HOME_PATH})
        if url.path == "/changes":
            events = {"Content-Type": "text/event-stream", "X-Accel-Buffering": "no"}
            return ConsoleResponse(200, self._stream_change_events(query.get("prefix", "")), events)
        try:
            form = dict(parse_qsl(body.decode(), keep_blank_values=True, errors="strict"))
        except UnicodeDecodeError:
            return _build_error_response(400, "The form is not valid UTF-8")
        request = PageRequest(url.path, "/".join(names[1:]), query, form, SystemClock().time_ms())
        route = names[0], len(names) > 1
        if method != "POST" and headers.get("Prefer") == "return=minimal":
            return self._render_page(request, lambda *_: _EMPTY_PAGE)  # Only the sidebar is needed.
        if method != "POST":
            return self._render_page(request, self._pages.get(route))
        if not self._session.is_valid_csrf_token(url.path, form.get("token", "")):
            return _build_error_response(
                403, "Invalid form token", "Reload the page and try again."
            )
        return self._handle_form_submission(request, _ACTIONS.get(route))

    def _log_in(self, key: str, user: int | None) -> ConsoleResponse:
        """Exchange the one-time key of the login link for a session cookie.

        The response is an HTML page that forwards the browser. An HTTP redirect would not work,
        because the browser would withhold the cookie if the link had been clicked on another site.
        """
        if not key:
            return _build_error_response(
                403,
                "This browser is not logged in to the console",
                "Open the link that heroctl ui printed, or run heroctl ui again for a new link.",
            )
        cookie = self._session.redeem_link_key(key, user)
        if cookie is None:
            return _build_error_response(
                403,
                "This link has been used",
                "A link works only once. If someone else used it, stop heroctl ui with Ctrl-C. "
                "Run heroctl ui again for a new link.",
            )
        return _build_html_response(200, "enter.html", {}, {"Set-Cookie": cookie})

    def _stream_change_events(self, prefix: str) -> Iterator[bytes]:
        """Yield a server-sent event for each change, with keep-alive comments in between.

        The stream lasts until the node ends the watch. The browser then reconnects on its own.
        """
        with suppress(HeroctlError), self._connect() as client:
            for event in client.stream_events("/v1/watch", {"prefix": prefix}):
                yield b":\n\n" if event.name == "bookmark" else b"data:\n\n"

    def _handle_form_submission(
        self, request: PageRequest, form_handler: FormHandler | None
    ) -> ConsoleResponse:
        """Perform the action of a submitted form, then redirect to its page or show the result."""
        if form_handler is None:
            return _build_error_response(405, "This page does not accept changes")

        def act() -> ActionResult:
            try:
                return form_handler(self._client, request)
            except HeroctlError as error:
                return build_failed_action_page(error)

        result = self._submissions.perform_once(request, act)
        if isinstance(result, str):
            return ConsoleResponse(303, headers={"Location": _build_return_url(request)})
        return self._render_page(request, None, result)

    def _render_page(
        self, request: PageRequest, load_page: PageLoader | None, result: ConsolePage | None = None
    ) -> ConsoleResponse:
        """Load and render a page. A form's `result` is shown even if no node responds."""
        sidebar: Sidebar | None = None
        cluster: ClusterApi | None = None
        try:
            cluster = ClusterApi(self._client)
            sidebar = build_sidebar(cluster.status)
            page = load_page(cluster, request) if load_page else result or _build_not_found_page()
        except HeroctlError as error:
            page = result or build_error_page(error)
        is_editor = _EDIT in request.query  # Its text is newer than the last action.
        confirmation = "" if is_editor else self._submissions.get_confirmation(request.path)
        return _build_html_response(
            page.status,
            page.template,
            {
                "title": page.title,
                "page": page.model,
                "watch": page.watch,
                "frame": sidebar,
                "is_live": page.is_live,
                "copy_age": describe_local_state_age(cluster.age_s if cluster else None),
                "path": request.path,
                "return_url": _build_return_url(request),
                "token": self._session.compute_csrf_token(request.path),
                "confirmation": confirmation,
                "now_ms": request.now_ms,
                "selection": self._selection,
            },
        )


def _create_page_loaders() -> Mapping[tuple[str, bool], PageLoader]:
    """Return every page of one console. The backups page keeps results between requests."""
    return {**_PAGES, ("backups", False): backups.BackupsPageLoader().load}


def _build_return_url(request: PageRequest) -> str:
    """Return the URL to show after an action. It keeps the user's choices, and closes an editor."""
    query = urlencode({name: value for name, value in request.query.items() if name != _EDIT})
    return f"{request.path}?{query}" if query else request.path


def _build_not_found_page() -> ConsolePage:
    return ConsolePage(
        "Page not found", "message.html", MessagePage("Choose a page from the menu."), 404
    )


def _build_error_response(status: int, title: str, hint: str = "") -> ConsoleResponse:
    page = {"title": title, "page": MessagePage(hint), "path": "/", "watch": ""}
    values = {**page, "frame": None, "is_live": False, "token": "", "confirmation": ""}
    return _build_html_response(status, "message.html", values)


def _build_html_response(
    status: int, template: str, values: Mapping[str, Any], headers: Mapping[str, str] | None = None
) -> ConsoleResponse:
    all_headers = {"Content-Type": "text/html; charset=utf-8", **(headers or {})}
    return ConsoleResponse(status, render(template, values).encode(), all_headers)


def _serve_static_file(name: str) -> ConsoleResponse:
    path = _STATIC_FILES.get(name)
    if path is None:
        return _build_error_response(404, "File not found")
    return ConsoleResponse(200, path.read_bytes(), {"Content-Type": _CONTENT_TYPES[path.suffix]})
