"""An HTTP server that receives webhook requests, for alert tests."""

from __future__ import annotations

import json
import ssl
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from threading import Event, Thread
from typing import Any


@dataclass
class WebhookReceiver:
    """A webhook receiver. It responds with `status`, or hangs until the test ends if None.

    It responds with 400 to a body for which `refuses` is true, and keeps that in `refused`.
    """

    url: str = ""
    status: int | None = 200
    response_body: bytes = b""
    refuses: Callable[[bytes], bool] = lambda _: False
    refused: list[bytes] = field(default_factory=list)
    headers: list[dict[str, str]] = field(default_factory=list)
    bodies: list[bytes] = field(default_factory=list)
    paths: list[str] = field(default_factory=list)

    @property
    def payloads(self) -> list[Any]:
        """The decoded JSON body of every request."""
        return [json.loads(body) for body in self.bodies]


@contextmanager
def run_webhook_receiver(
    status: int | None = 200,
    response_headers: dict[str, str] | None = None,
    host: str = "127.0.0.1",
    tls: ssl.SSLContext | None = None,
) -> Iterator[WebhookReceiver]:
    """Run a webhook receiver that adds the given headers to its responses.

    Its URL contains a secret, as the webhook URLs of chat services do.
    """
    receiver = WebhookReceiver(status=status)
    finished = Event()

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            body = self.rfile.read(int(self.headers["Content-Length"]))
            if receiver.refuses(body):
                receiver.refused.append(body)
                self.send_error(400)
                return
            receiver.headers.append({name.lower(): value for name, value in self.headers.items()})
            receiver.paths.append(self.path)
            receiver.bodies.append(body)
            if receiver.status is None:
                finished.wait()
                return
            self.send_response(receiver.status)
            for name, value in {"Location": "/elsewhere", **(response_headers or {})}.items():
                self.send_header(name, value)
            self.send_header("Content-Length", str(len(receiver.response_body)))
            self.end_headers()
            self.wfile.write(receiver.response_body)

        def do_GET(self) -> None:
            """Refuse the request, as a bucket does with a wrong key."""
            self.send_error(403)

        do_HEAD = do_PUT = do_GET

        def log_message(self, *_: object) -> None:
            pass

    server = ThreadingHTTPServer((host, 0), Handler)
    if tls is not None:
        server.socket = tls.wrap_socket(server.socket, server_side=True)
    receiver.url = f"{'https' if tls else 'http'}://{host}:{server.server_port}/T000/s3cret"
    thread = Thread(target=server.serve_forever, args=(0.01,))
    thread.start()
    try:
        yield receiver
    finally:
        finished.set()
        server.shutdown()
        thread.join()
        server.server_close()
