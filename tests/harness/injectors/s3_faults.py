"""A TLS proxy in front of a real S3 server that injects faults into chosen requests."""

from __future__ import annotations

import os
import re
import socket
import ssl
import threading
import time
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, replace
from email.utils import formatdate
from http.client import HTTPSConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Final

from ..servers.s3_server import S3Server

_CHUNKS_PER_BODY: Final = 16
_DAMAGED_TLS_RECORD: Final = b"\x17\x03\x03\x00\x40" + bytes(64)


@dataclass(frozen=True, slots=True)
class Fault:
    """The fault to inject into one request. The default is no fault.

    With `status` and `code`, the proxy rejects the request itself, using `body` if it is set and a
    clock that is `clock_ahead_s` ahead. `cut_request` and `cut_answer` break the connection after
    that fraction (0 to 1) of the body. With `loses_answer`, the server executes the request but the
    connection closes without a response. `flips` flips one bit on the way to the server. `pause_s`
    is a pause before each sixteenth of both bodies. With `breaks_tls`, a damaged TLS record
    follows the part of the response that `cut_answer` lets through.
    """

    status: int | None = None
    code: str = ""
    body: str = ""
    clock_ahead_s: float = 0.0
    cut_request: float | None = None
    cut_answer: float | None = None
    loses_answer: bool = False
    flips: bool = False
    pause_s: float = 0.0
    breaks_tls: bool = False


class S3Faults:
    """A fault-injecting S3 proxy, which clients reach through `server`.

    `requests` lists the received requests, such as `PUT /backups/prod/a?partNumber=1`. `headers`
    holds the last request's headers with lower-case names. With `writes_once`, objects cannot be
    overwritten, as if a bucket policy forbade it. `listing_delay_s` delays each page of a listing.
    `region_faults` has the fault for every request that is signed for a region.
    """

    def __init__(self, behind: S3Server) -> None:
        self.upstream = behind
        self.requests: list[str] = []
        self.headers: dict[str, str] = {}
        self.upload_headers: dict[str, str] = {}  # Those of the last PUT.
        self.writes_once = False
        self.listing_delay_s = 0.0
        self.region_faults: dict[str, Fault] = {}
        self._stored = set[str]()
        self._planned: list[tuple[re.Pattern[str], Fault]] = []
        self._lock = threading.Lock()
        self.closing = threading.Event()  # Interrupts all pauses.
        self._http = ThreadingHTTPServer(("127.0.0.1", 0), _make_handler_class(self))
        # A buffer that grows can take a whole body, so a slow upload would look like silence.
        self._http.socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 128 * 1024)
        self._http.socket = _create_server_tls_context(behind).wrap_socket(
            self._http.socket, server_side=True
        )
        self.server = replace(behind, endpoint_url=f"https://127.0.0.1:{self._http.server_port}")
        self._thread = threading.Thread(target=self._http.serve_forever, args=(0.01,), daemon=True)
        self._thread.start()

    def plan_fault(self, pattern: str, fault: Fault, times: int = 1) -> None:
        """Inject `fault` into the next `times` requests that match `pattern`."""
        self._planned += [(re.compile(pattern), fault)] * times

    def clear_faults(self) -> None:
        """Cancel the faults that are still planned."""
        with self._lock:
            self._planned.clear()

    def record_request(self, request: str, headers: Iterable[tuple[str, str]]) -> Fault:
        """Record a request and return the fault that is planned for it."""
        with self._lock:
            self.requests.append(request)
            self.headers = {name.lower(): value for name, value in headers}
            if request.startswith("PUT"):
                self.upload_headers = self.headers
            for region, fault in self.region_faults.items():
                if f"/{region}/s3/" in self.headers["authorization"]:
                    return fault
            for index, (pattern, fault) in enumerate(self._planned):
                if pattern.search(request):
                    del self._planned[index]
                    return fault
        return Fault()

    def may_store(self, command: str, path: str) -> bool:
        """Check whether to forward a request. Only one that completes an object is refused."""
        key, _, query = path.partition("?")
        if command not in ("PUT", "POST") or "partNumber" in query or query.startswith("uploads"):
            return True
        with self._lock:
            is_new = key not in self._stored
            self._stored.add(key)
        return is_new or not self.writes_once

    def close(self) -> None:
        """Stop accepting requests."""
        self.closing.set()
        self._http.shutdown()
        self._http.server_close()


@contextmanager
def s3_faults(behind: S3Server) -> Iterator[S3Faults]:
    """Run a proxy in front of the given server, using the same certificate."""
    proxy = S3Faults(behind)
    try:
        yield proxy
    finally:
        proxy.close()


def _create_server_tls_context(server: S3Server) -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(server.ca_file.with_name("s3.crt"), server.ca_file.with_name("s3.key"))
    return context


def _make_handler_class(proxy: S3Faults) -> type[BaseHTTPRequestHandler]:
    class Handler(_Handler):
        faults = proxy

    return Handler


class _Handler(BaseHTTPRequestHandler):
    """The handler for one client connection."""

    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    faults: S3Faults

    def handle(self) -> None:
        with suppress(ConnectionError, ssl.SSLEOFError):  # A killed client abandons its requests.
            super().handle()

    def proxy_request(self) -> None:
        fault = self.faults.record_request(f"{self.command} {self.path}", self.headers.items())
        if "list-type" in self.path:
            self.faults.closing.wait(self.faults.listing_delay_s)
        if fault.status is None and not self.faults.may_store(self.command, self.path):
            fault = Fault(status=403, code="ObjectLockedByBucketPolicy")
        if fault.status is not None:
            self._send_error(fault, fault.status)
            return
        body = self._read_request_body(fault)
        if body is None:
            self.close_connection = True
            return
        host = self.faults.upstream.endpoint_url.removeprefix("https://")
        upstream = HTTPSConnection(host, context=self.faults.upstream.client_tls())
        try:
            headers = {k: v for k, v in self.headers.items() if k.lower() != "expect"}
            upstream.request(self.command, self.path, body, headers)
            response = upstream.getresponse()
            if fault.loses_answer:
                response.read()
                self.close_connection = True
                return
            self._send_response(fault, response.status, response.getheaders(), response.read())
        finally:
            upstream.close()

    do_GET = do_PUT = do_POST = do_DELETE = do_HEAD = proxy_request

    def _read_request_body(self, fault: Fault) -> bytes | None:
        """Read the request body. Return None if the connection closed or must be broken."""
        size = int(self.headers.get("Content-Length", 0))
        wanted = size if fault.cut_request is None else int(size * fault.cut_request)
        body = bytearray()
        while len(body) < wanted:
            self.faults.closing.wait(fault.pause_s)
            chunk = self.rfile.read(min(-(-size // _CHUNKS_PER_BODY), wanted - len(body)))
            if not chunk:
                return None  # The client disconnected.
            body += chunk
        if fault.flips and body:
            body[len(body) // 2] ^= 1
        return None if fault.cut_request is not None else bytes(body)

    def _send_response(
        self, fault: Fault, status: int, headers: list[tuple[str, str]], body: bytes
    ) -> None:
        self.send_response_only(status)
        has_body = self.command != "HEAD" and status != 204
        body = body if has_body else b""  # A body would be read as the next response.
        for name, value in headers:
            if name.lower() not in ("transfer-encoding", "content-length") or not has_body:
                self.send_header(name, value)
        if has_body:
            self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        send_bytes = len(body) if fault.cut_answer is None else int(len(body) * fault.cut_answer)
        step = -(-len(body) // _CHUNKS_PER_BODY) or 1
        for start in range(0, send_bytes, step):
            self.faults.closing.wait(fault.pause_s)
            self.wfile.write(body[start : min(start + step, send_bytes)])
        if fault.breaks_tls:
            os.write(self.connection.fileno(), _DAMAGED_TLS_RECORD)
        self.close_connection = fault.cut_answer is not None

    def _send_error(self, fault: Fault, status: int) -> None:
        if self._read_request_body(Fault()) is None:
            self.close_connection = True
            return
        date = formatdate(time.time() + fault.clock_ahead_s, usegmt=True)
        error = f"<Error><Code>{fault.code}</Code><Message>{fault.code}</Message></Error>"
        headers = [("Date", date), ("Content-Type", "application/xml")]
        self._send_response(fault, status, headers, (fault.body or error).encode())

    def log_message(self, *_: object) -> None:
        """Suppress the access log."""
