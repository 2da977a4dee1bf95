"""An S3 server in memory that follows a simulated clock and counts what a provider would bill.

Real servers are written in Go, which ignores a preloaded clock. This one has no versions, lists no
unfinished uploads, and checks no signatures.
"""

from __future__ import annotations

import hashlib
import threading
import uuid
from collections import Counter
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from email.message import Message
from email.utils import formatdate
from functools import partial
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any, Final
from urllib.parse import parse_qsl, unquote, urlsplit

from heroctl_core.base.clock import rfc3339

_PAGE_SIZE: Final = 1000


@dataclass(frozen=True, slots=True)
class BucketUsage:
    """What a bucket was asked for.

    Attributes:
        requests: The number of requests by kind: PUT, POST, LIST, GET, HEAD or DELETE.
        downloaded_bytes: The size of the downloaded objects.
        sign_requests: Those of `requests` that are for a sign of life.
    """

    requests: Counter[str]
    downloaded_bytes: int
    sign_requests: Counter[str]


@dataclass(frozen=True, slots=True)
class _StoredObject:
    content: bytes
    headers: Mapping[str, str]
    stored_s: float


@dataclass(frozen=True, slots=True)
class _MultipartUpload:
    headers: Message
    parts: dict[int, bytes] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class _Response:
    status: int
    body: bytes = b""
    headers: Mapping[str, str] = field(default_factory=dict)


class MeteredBucket:
    """One bucket on a free local port. While `is_down` is set, every request gets status 503."""

    def __init__(self, now_s: Callable[[], float]) -> None:
        self.now_s = now_s
        self.is_down = False
        self.checked_s = 0.0  # When a single byte was last read, as the periodic check does.
        self._objects: dict[str, _StoredObject] = {}
        self._uploads: dict[str, _MultipartUpload] = {}
        self._requests = Counter[str]()
        self._downloaded_bytes = 0
        self._sign_requests = Counter[str]()
        self._lock = threading.Lock()
        self._server = ThreadingHTTPServer(("127.0.0.1", 0), partial(_BucketHandler, self))
        self.endpoint = f"http://127.0.0.1:{self._server.server_port}"
        threading.Thread(target=self._server.serve_forever, daemon=True).start()

    def close(self) -> None:
        """Stop the server."""
        self._server.shutdown()
        self._server.server_close()

    def take_usage(self) -> BucketUsage:
        """Return the usage since the previous call."""
        with self._lock:
            usage = BucketUsage(self._requests, self._downloaded_bytes, self._sign_requests)
            self._requests = Counter()
            self._downloaded_bytes = 0
            self._sign_requests = Counter()
        return usage

    def list_sizes(self) -> dict[str, int]:
        """Return the size of each object by its key."""
        with self._lock:
            return {key: len(stored.content) for key, stored in self._objects.items()}

    def list_upload_times(self) -> dict[str, float]:
        """Return the Unix time at which each object was stored, by its key."""
        with self._lock:
            return {key: stored.stored_s for key, stored in self._objects.items()}

    def delete(self, key: str) -> None:
        """Delete an object, as another tool would."""
        with self._lock:
            del self._objects[key]

    def respond(self, method: str, target: str, headers: Message, body: bytes) -> _Response:
        """Count and execute one request."""
        url = urlsplit(target)
        key = unquote(url.path).lstrip("/").partition("/")[2]
        query = dict(parse_qsl(url.query, keep_blank_values=True))
        is_listing = method == "GET" and bool(query.keys() & {"list-type", "uploads", "versions"})
        with self._lock:
            self._requests["LIST" if is_listing else method] += 1
            if key.endswith(".alive"):
                self._sign_requests[method] += 1
            if self.is_down:
                return _build_error(503, "ServiceUnavailable")
            if "list-type" in query:
                return self._list(query)
            if method == "GET" and (is_listing or "versioning" in query):
                return _Response(200, b"<Result><IsTruncated>false</IsTruncated></Result>")
            if method in ("POST", "PUT") and query.keys() & {"uploads", "uploadId"}:
                return self._upload_in_parts(key, query, headers, body)
            if query or not key:
                return _build_error(501, "NotImplemented")
            if method == "PUT":
                return self._put(key, headers, body)
            if method == "DELETE":
                self._objects.pop(key, None)
                return _Response(204)
            return self._read(method, key, headers["Range"])

    def _upload_in_parts(
        self, key: str, query: Mapping[str, str], headers: Message, body: bytes
    ) -> _Response:
        if "uploads" in query:
            upload_id = uuid.uuid4().hex
            self._uploads[upload_id] = _MultipartUpload(headers)
            return _Response(200, f"<Result><UploadId>{upload_id}</UploadId></Result>".encode())
        if (upload := self._uploads.get(query["uploadId"])) is None:
            return _build_error(404, "NoSuchUpload")
        if "partNumber" in query:
            upload.parts[int(query["partNumber"])] = body
            return _Response(200, headers={"ETag": _compute_etag(body)})
        del self._uploads[query["uploadId"]]
        content = b"".join(part for _, part in sorted(upload.parts.items()))
        etag = self._put(key, upload.headers, content).headers["ETag"]
        return _Response(200, f"<Result><ETag>{etag}</ETag></Result>".encode())

    def _put(self, key: str, headers: Message, body: bytes) -> _Response:
        kept = {n: value for n, value in headers.items() if n.lower().startswith("x-amz-meta-")}
        kept["ETag"] = _compute_etag(body)
        kept["Last-Modified"] = formatdate(self.now_s(), usegmt=True)
        self._objects[key] = _StoredObject(body, kept, self.now_s())
        return _Response(200, headers={"ETag": kept["ETag"]})

    def _read(self, method: str, key: str, byte_range: str | None) -> _Response:
        if (stored := self._objects.get(key)) is None:
            return _build_error(404, "NoSuchKey")
        if byte_range == "bytes=0-0":
            self.checked_s = self.now_s()
        first, _, last = (byte_range or "0-").removeprefix("bytes=").partition("-")
        content = stored.content[int(first) : int(last) + 1 if last else None]
        if method == "GET":
            self._downloaded_bytes += len(content)
        return _Response(206 if byte_range else 200, content, stored.headers)

    def _list(self, query: Mapping[str, str]) -> _Response:
        prefix = query.get("prefix", "")
        after = query.get("continuation-token") or query.get("start-after", "")
        keys = sorted(key for key in self._objects if key.startswith(prefix) and key > after)
        if "delimiter" in query:
            keys = [key for key in keys if query["delimiter"] not in key.removeprefix(prefix)]
        page = keys[: int(query.get("max-keys", _PAGE_SIZE))]
        parts = [f"<IsTruncated>{'false' if page == keys else 'true'}</IsTruncated>"]
        if page != keys:
            parts.append(f"<NextContinuationToken>{page[-1]}</NextContinuationToken>")
        for key in page:
            stored = self._objects[key]
            parts.append(
                f"<Contents><Key>{key}</Key><Size>{len(stored.content)}</Size>"
                f"<LastModified>{rfc3339(int(stored.stored_s * 1000))}</LastModified></Contents>"
            )
        return _Response(200, f"<ListBucketResult>{''.join(parts)}</ListBucketResult>".encode())


def _compute_etag(content: bytes) -> str:
    return f'"{hashlib.md5(content).hexdigest()}"'


def _build_error(status: int, code: str) -> _Response:
    body = f"<Error><Code>{code}</Code><Message>{code}</Message></Error>"
    return _Response(status, body.encode())


class _BucketHandler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def __init__(self, bucket: MeteredBucket, *arguments: Any) -> None:
        self._bucket = bucket
        with suppress(ConnectionError):  # A node was killed.
            super().__init__(*arguments)

    def do_GET(self) -> None:
        size_bytes = int(self.headers.get("Content-Length", 0))
        body = self.rfile.read(size_bytes)
        if len(body) < size_bytes:
            raise ConnectionAbortedError
        response = self._bucket.respond(self.command, self.path, self.headers, body)
        self.send_response_only(response.status)
        self.send_header("Date", formatdate(self._bucket.now_s(), usegmt=True))
        self.send_header("Content-Length", str(len(response.body)))
        for name, value in response.headers.items():
            self.send_header(name, value)
        self.end_headers()
        if self.command != "HEAD":
            self.wfile.write(response.body)

    do_HEAD = do_PUT = do_POST = do_DELETE = do_GET
