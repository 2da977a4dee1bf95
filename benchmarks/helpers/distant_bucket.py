"""A proxy that delays and records every request to a real S3 server.

Unlike the tests' fault injector, it keeps its connections open, so it adds little but the delay.
"""

from __future__ import annotations

import ssl
import threading
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass, replace
from http.client import HTTPSConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Final
from urllib.parse import parse_qsl, unquote, urlsplit

from heroctl_core.base.clock import rfc3339
from tests.harness.servers.s3_server import S3Server

LATENCY_S: Final = 0.04


@dataclass(frozen=True, slots=True)
class BucketRequest:
    """One answered request, with monotonic times.

    For a page of a listing, `method` is LIST and `key` is the prefix.
    """

    started_s: float
    ended_s: float
    method: str
    key: str
    query: str


class DistantBucket(ThreadingHTTPServer):
    """The proxy, which clients reach through `server`.

    Attributes:
        requests: The answered requests, in the order of their responses.
        latency_s: The delay of each request.
        is_silent: Whether new requests are neither forwarded nor answered.
        backdate_s: How much older MinIO should believe that an uploaded object is.
    """

    request_queue_size = 128  # A connection that overflows the queue is retried after a second.

    def __init__(self, upstream: S3Server) -> None:
        super().__init__(("127.0.0.1", 0), _DelayingHandler)
        self.upstream = upstream
        self.upstream_tls = upstream.client_tls()
        self.server = replace(upstream, endpoint_url=f"https://127.0.0.1:{self.server_port}")
        self.requests: list[BucketRequest] = []
        self.latency_s = LATENCY_S
        self.is_silent = False
        self.backdate_s = 0.0
        directory = upstream.ca_file.parent
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        tls.load_cert_chain(directory / "s3.crt", directory / "s3.key")
        self.socket = tls.wrap_socket(self.socket, server_side=True, do_handshake_on_connect=False)


@contextmanager
def delay_requests(upstream: S3Server) -> Iterator[DistantBucket]:
    """Run a proxy that adds `LATENCY_S` to each request to `upstream`."""
    with DistantBucket(upstream) as proxy:
        threading.Thread(target=proxy.serve_forever, daemon=True).start()
        try:
            yield proxy
        finally:
            proxy.shutdown()


class _DelayingHandler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    server: DistantBucket

    def handle(self) -> None:
        address = urlsplit(self.server.upstream.endpoint_url).netloc
        self._upstream = HTTPSConnection(address, context=self.server.upstream_tls)
        # A process that exits abandons its requests.
        with closing(self._upstream), suppress(ConnectionError, ssl.SSLError):
            super().handle()

    def forward_request(self) -> None:
        started_s = time.monotonic()
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        if self.server.is_silent:
            self.rfile.read()  # This returns when the client gives up.
            return
        time.sleep(self.server.latency_s)
        if self.server.backdate_s:
            modified_s = time.time() - self.server.backdate_s
            self.headers["x-minio-source-mtime"] = rfc3339(int(modified_s * 1000))
        del self.headers["Expect"]
        self._upstream.request(self.command, self.path, body, dict(self.headers))
        response = self._upstream.getresponse()
        content = response.read()
        self._record_request(started_s)
        self.send_response_only(response.status)
        for name, value in response.getheaders():
            if name.lower() == "transfer-encoding":
                self.send_header("Content-Length", str(len(content)))
            else:
                self.send_header(name, value)
        self.end_headers()
        self.wfile.write(content)

    do_GET = do_PUT = do_POST = do_DELETE = do_HEAD = forward_request  # noqa: N815

    def _record_request(self, started_s: float) -> None:
        url = urlsplit(self.path)
        method = self.command
        key = unquote(url.path).removeprefix("/").partition("/")[2]
        if prefix := dict(parse_qsl(url.query)).get("prefix"):
            method = "LIST"
            key = prefix
        request = BucketRequest(started_s, time.monotonic(), method, key, url.query)
        self.server.requests.append(request)
