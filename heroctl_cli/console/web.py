"""The web server of the console: a thread for each connection of a browser, on loopback only.

The standard library's is enough: a handful of browsers of one person, whom guards.py lets in.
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

from heroctl_core.base.file_limit import EXHAUSTED, accept_failures
from heroctl_core.client.http_client import Client
from heroctl_core.errors import Busy

from .application import Application, Response
from .guards import HEADERS, Session
from .peer import user_of

_LOOPBACK: Final = "127.0.0.1"
_IDLE_S: Final = 60.0
_ACCEPT_PAUSE_S: Final = 0.5
_FORM_BYTES: Final = 65_536
_SIZE: Final = re.compile("[0-9]{1,5}")  # Python refuses to read a number of any length


@contextmanager
def served(connects: Callable[[], Client], port: int = 0) -> Iterator[str]:
    """The link of a console that runs until the end of the block. Busy when the port is taken,
    Unreachable when no node answers."""
    try:
        server = _Server(port)
    except OSError as error:
        told = f"port {port} of {_LOOPBACK} cannot be used: {error.strerror}"
        raise Busy(told, hint="name another --port") from error
    with server, connects() as client:
        session = Session(server.server_port)
        server.application = Application(session, client, connects)
        Thread(target=server.serve_forever, name="console", daemon=True).start()
        try:
            yield f"http://{_LOOPBACK}:{server.server_port}/?key={session.link_key}"
        finally:
            server.shutdown()


class _Server(ThreadingHTTPServer):
    daemon_threads = True  # a browser keeps its connection
    application: Application

    def __init__(self, port: int) -> None:
        super().__init__((_LOOPBACK, port), _Handler)

    def server_bind(self) -> None:
        """Without the question for the machine's name that http.server asks of the network."""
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
        """Tells on the terminal what failed, but not that a browser turned to another page."""
        if not isinstance(sys.exception(), ConnectionError):
            super().handle_error(request, client_address)  # type: ignore[arg-type]


class _Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    server_version, sys_version = "HeroCtl", ""
    timeout = _IDLE_S

    def do_GET(self) -> None:
        self._answer(b"")

    def do_POST(self) -> None:
        size = self.headers.get("Content-Length", "")
        if not _SIZE.fullmatch(size) or int(size) > _FORM_BYTES:
            self.close_connection = True
            self.send_error(413 if size.isdecimal() else 411)
            return
        self._answer(self.rfile.read(int(size)))

    def _answer(self, body: bytes) -> None:
        headers = cast(Mapping[str, str], self.headers)
        application = cast(_Server, self.server).application
        try:
            user = user_of(self.client_address, self.connection.getsockname())
            response = application.answer(self.command, self.path, headers, body, user)
        except Exception:
            self.send_error(500)  # the terminal of `heroctl ui` has the rest
            raise
        self._send(response)

    def _send(self, response: Response) -> None:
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
        """Every answer has them, those of http.server too."""
        for name, value in HEADERS.items():
            self.send_header(name, value)
        super().end_headers()

    def log_message(self, *_: object) -> None:
        """Nothing: the link has a secret in it."""
