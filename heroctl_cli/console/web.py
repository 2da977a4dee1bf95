"""The console's web server, which listens on loopback and uses one thread per connection.

The standard library's server is sufficient, because it serves only the few browser connections of
the one user that guards.py admits.
"""

from __future__ import annotations

import re
import socket
import socketserver
import sys
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from threading import Thread
from typing import Any, Final, cast

from heroctl_core import Client
from heroctl_core.base.files.file_limit import EXHAUSTED, accept_failures
from heroctl_core.errors import Busy
from heroctl_core.limits import MIB

from ..cluster.selection import ClusterSelection
from .application import ConsoleApplication, ConsoleResponse
from .guards import HEADERS, ConsoleSession
from .peer import find_peer_uid

_LOOPBACK: Final = "127.0.0.1"
_IDLE_TIMEOUT_S: Final = 60.0
_ACCEPT_PAUSE_S: Final = 0.5
_FORM_BYTES_MAX: Final = 4 * MIB  # The largest setting fits, even if indented and URL-encoded.
_CONTENT_LENGTH: Final = re.compile("[0-9]{1,7}")  # int() rejects numbers with too many digits.


@contextmanager
def serve_console(
    connect: Callable[[], Client], port: int = 0, selection: ClusterSelection | None = None
) -> Iterator[str]:
    """Run a console for the duration of the block, and yield its login link.

    `selection` is added to the commands that the pages print.

    Raises:
        Busy: The port is in use.
        Unreachable: No node responds.
    """
    try:
        server = _ConsoleServer(port)
    except OSError as error:
        message = f"port {port} of {_LOOPBACK} cannot be used: {error.strerror}"
        raise Busy(message, hint="choose another port with --port") from error
    with server, connect() as client:
        session = ConsoleSession(server.server_port)
        server.application = ConsoleApplication(
            session, client, connect, selection or ClusterSelection()
        )
        Thread(target=server.serve_forever, name="console", daemon=True).start()
        try:
            yield f"http://{_LOOPBACK}:{server.server_port}/?key={session.link_key}"
        finally:
            server.shutdown()


class _ConsoleServer(ThreadingHTTPServer):
    daemon_threads = True  # Browsers keep their connections open.
    application: ConsoleApplication

    def __init__(self, port: int) -> None:
        super().__init__((_LOOPBACK, port), _ConsoleRequestHandler)

    def server_bind(self) -> None:
        """Bind the socket without the DNS lookup of the host name that http.server makes."""
        socketserver.TCPServer.server_bind(self)
        self.server_name, self.server_port = self.server_address[:2]  # type: ignore[assignment]

    def get_request(self) -> tuple[socket.socket, Any]:
        """Accept a connection. Without a free descriptor, warn and pause instead of spinning."""
        try:
            return super().get_request()
        except OSError as error:
            if error.errno in EXHAUSTED:
                accept_failures.record("the console", str(error.strerror).lower())
                time.sleep(_ACCEPT_PAUSE_S)
            raise

    def handle_error(self, request: object, client_address: object) -> None:
        """Print an error to the terminal, unless the browser merely closed the connection."""
        if not isinstance(sys.exception(), ConnectionError):
            super().handle_error(request, client_address)  # type: ignore[arg-type]


class _ConsoleRequestHandler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    server_version = "HeroCtl"
    sys_version = ""
    timeout = _IDLE_TIMEOUT_S

    def do_GET(self) -> None:
        self._handle_request(b"")

    def do_POST(self) -> None:
        size = self.headers.get("Content-Length", "")
        if not _CONTENT_LENGTH.fullmatch(size) or int(size) > _FORM_BYTES_MAX:
            self.close_connection = True
            self.send_error(413 if size.isdecimal() else 411)
            return
        self._handle_request(self.rfile.read(int(size)))

    def _handle_request(self, body: bytes) -> None:
        headers = cast(Mapping[str, str], self.headers)
        application = cast(_ConsoleServer, self.server).application
        try:
            user = find_peer_uid(self.client_address, self.connection.getsockname())
            response = application.handle_request(self.command, self.path, headers, body, user)
        except Exception:
            self.send_error(500)  # The details go to the terminal of `heroctl ui`.
            raise
        self._write_response(response)

    def _write_response(self, response: ConsoleResponse) -> None:
        self.send_response(response.status)
        for name, value in response.headers.items():
            self.send_header(name, value)
        if isinstance(response.body, bytes):
            self.send_header("Content-Length", str(len(response.body)))
            self.end_headers()
            self.wfile.write(response.body)
            return
        self.send_header("Connection", "close")
        self.end_headers()
        for part in response.body:
            self.wfile.write(part)

    def end_headers(self) -> None:
        """Add the security headers to every response, including those of http.server itself."""
        for name, value in HEADERS.items():
            self.send_header(name, value)
        super().end_headers()

    def log_message(self, *_: object) -> None:
        """Log nothing, because the login link contains a secret."""
