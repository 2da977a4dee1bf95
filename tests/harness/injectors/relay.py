"""An HTTP proxy in front of a node, which records requests and can hold, refuse or lose them."""

from __future__ import annotations

import json
import threading
from contextlib import closing, suppress
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Final

HELD_PREFIX: Final = "held-"  # Requests for these names wait until `release` is set.
LOSE: Final = -1  # Forward the batch, but close the connection instead of responding.
RENAME: Final = -2  # Forward the batch to a path that the node does not know.
_TIMEOUT_S: Final = 60.0


class Relay(ThreadingHTTPServer):
    """A running proxy. Call `close` when done.

    Attributes:
        singles: The paths of the requests that were not batches.
        batches: The paths of the writes of each batch.
        batch_faults: What to do with the next batches: LOSE, RENAME or a status to respond with.
    """

    request_queue_size = 128

    def __init__(self, upstream: str) -> None:
        super().__init__(("127.0.0.1", 0), _RelayHandler)
        self.upstream = upstream
        self.address = f"127.0.0.1:{self.server_port}"
        self.singles: list[str] = []
        self.batches: list[list[str]] = []
        self.batch_faults: list[int] = []
        self.release = threading.Event()
        threading.Thread(target=self.serve_forever, args=(0.01,), daemon=True).start()

    def close(self) -> None:
        """Release the held requests and stop listening."""
        self.release.set()
        self.shutdown()
        self.server_close()


class _RelayHandler(BaseHTTPRequestHandler):
    server: Relay

    def log_message(self, *_: object, **__: object) -> None:
        pass

    def relay_request(self) -> None:
        relay = self.server
        path = self.path
        fault = 0
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        if path == "/v1/batch":
            relay.batches.append([write["path"] for write in json.loads(body)["writes"]])
            fault = relay.batch_faults.pop(0) if relay.batch_faults else 0
        else:
            relay.singles.append(path)
        if HELD_PREFIX in path or HELD_PREFIX.encode() in body:
            relay.release.wait(_TIMEOUT_S)
        if fault > 0:
            self.send_error(fault)
            return
        with suppress(OSError), closing(HTTPConnection(relay.upstream, timeout=_TIMEOUT_S)) as node:
            target = "/v1/unknown" if fault == RENAME else path
            node.request(self.command, target, body, dict(self.headers))
            response = node.getresponse()
            if fault != LOSE:
                self.send_response_only(response.status)
                for name, value in response.getheaders():
                    self.send_header(name, value)
                self.end_headers()
                self.wfile.write(response.read())

    do_GET = do_PUT = do_POST = do_DELETE = relay_request
