"""A proxy that lets processes on a simulated clock use MinIO.

MinIO ignores a preloaded clock, and rejects a signature that is 15 minutes off. The proxy therefore
signs each request again, and puts simulated times into the response.
"""

from __future__ import annotations

import re
import threading
from collections.abc import Callable, Mapping
from contextlib import closing, suppress
from email.utils import formatdate
from functools import partial
from http.client import HTTPSConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any, Final
from urllib.parse import unquote, urlsplit

from botocore.auth import S3SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials

from heroctl_core.base.clock import rfc3339
from tests.harness.servers.s3_server import S3Server

_LISTED_TIME: Final = re.compile(rb"(<Key>([^<]*)</Key><LastModified>)[^<]*")
_UNFORWARDED: Final = ("authorization", "expect", "host", "x-amz-date", "x-amz-content-sha256")

_Response = tuple[int, dict[str, str], bytes]


class ClockGateway:
    """The proxy, on a free local port.

    Attributes:
        credentials: The key with which requests reach MinIO.
        archived: The objects that respond as if they were in Glacier, which MinIO cannot imitate.
        last_request_s: The simulated time of the latest request.
        on_change: Called when MinIO has executed a PUT or DELETE, before the client learns of it.
    """

    def __init__(self, upstream: S3Server, now_s: Callable[[], float]) -> None:
        self.credentials = Credentials(upstream.access_key_id, upstream.secret_access_key)
        self.archived: set[str] = set()
        self.last_request_s = 0.0
        self.on_change: Callable[[], object] = lambda: None
        self._host = urlsplit(upstream.endpoint_url).netloc
        self._tls = upstream.client_tls()
        self._now_s = now_s
        self._stored_s: dict[str, float] = {}
        self._server = ThreadingHTTPServer(("127.0.0.1", 0), partial(_GatewayHandler, self))
        # A connection that overflows the queue waits a real second, or many simulated ones.
        self._server.socket.listen(128)
        self.endpoint = f"http://127.0.0.1:{self._server.server_port}"
        threading.Thread(target=self._server.serve_forever, daemon=True).start()

    def close(self) -> None:
        """Stop accepting requests."""
        self._server.shutdown()
        self._server.server_close()

    def respond(self, method: str, path: str, headers: Mapping[str, str], body: bytes) -> _Response:
        """Return MinIO's response in simulated time. Raise OSError if MinIO is down."""
        self.last_request_s = self._now_s()
        key = unquote(urlsplit(path).path).lstrip("/").partition("/")[2]
        if method == "GET" and key in self.archived:
            return 403, {}, b"<Error><Code>InvalidObjectState</Code></Error>"
        if method == "PUT":
            self._stored_s[key] = self._now_s()
        status, fields, content = self._forward(method, path, headers, body)
        if method in ("PUT", "DELETE"):
            self.on_change()
        fields.pop("Transfer-Encoding", None)
        fields["Date"] = formatdate(self._now_s(), usegmt=True)
        if "Last-Modified" in fields:
            fields["Last-Modified"] = formatdate(self._stored_s[key], usegmt=True)
        return status, fields, content if key else _LISTED_TIME.sub(self._shift_time, content)

    def _forward(
        self, method: str, path: str, headers: Mapping[str, str], body: bytes
    ) -> _Response:
        kept = {name: value for name, value in headers.items() if name.lower() not in _UNFORWARDED}
        request = AWSRequest(method, f"https://{self._host}{path}", kept, body)
        S3SigV4Auth(self.credentials, "s3", "us-east-1").add_auth(request)
        with closing(HTTPSConnection(self._host, context=self._tls)) as connection:
            connection.request(method, path, body or None, dict(request.headers))
            response = connection.getresponse()
            return response.status, dict(response.headers), response.read()

    def _shift_time(self, entry: re.Match[bytes]) -> bytes:
        return entry[1] + rfc3339(int(self._stored_s[unquote(entry[2])] * 1000)).encode()


class _GatewayHandler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def __init__(self, gateway: ClockGateway, *arguments: Any) -> None:
        self._gateway = gateway
        with suppress(OSError):  # If either side is gone, the other loses its connection.
            super().__init__(*arguments)

    def do_GET(self) -> None:
        size_bytes = int(self.headers.get("Content-Length", 0))
        body = self.rfile.read(size_bytes)
        if len(body) < size_bytes:  # The client was killed, and MinIO would wait for the rest.
            raise ConnectionAbortedError
        headers = dict(self.headers)
        status, fields, content = self._gateway.respond(self.command, self.path, headers, body)
        if self.command != "HEAD":
            fields["Content-Length"] = str(len(content))
        self.send_response_only(status)
        for name, value in fields.items():
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(content)

    do_HEAD = do_PUT = do_POST = do_DELETE = do_GET
