"""A small HTTP service that embeds a member, and keeps its own data in SQLite.

| Request | Effect |
|---|---|
| `PUT /settings/NAME` | Write a setting, which needs a quorum |
| `GET /settings/CONSISTENCY` | List the names of the settings |
| `PUT /orders/ITEM` | Add an order to the service's own SQLite file |
| `GET /orders` | List the orders in that file |
| `GET /status` | Return the member's status |
"""

from __future__ import annotations

import ctypes
import http.client
import json
import logging
import os
import signal
from collections.abc import Sequence
from contextlib import closing
from dataclasses import dataclass
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from multiprocessing.connection import Connection
from multiprocessing.process import BaseProcess
from pathlib import Path
from typing import Any

from heroctl_cli.terminal.launch import PR_SET_PDEATHSIG
from heroctl_core import ControlPlane, errors
from heroctl_core.base.local_ports import find_free_ports
from tests.harness.forked import _FORK_SERVER
from tests.harness.polling import DEADLINE_S
from tests.harness.shop import Shop


@dataclass(frozen=True, slots=True)
class ShopContents:
    """What a service has read: the names of the cluster's settings, and its own orders."""

    settings: frozenset[str]
    orders: list[str]


class ShopService:
    """The process of one service, and a client for it.

    The working directory must contain the key file `key` and the destination `backups`.

    Attributes:
        address: The Raft address of its member.
        data_dir: The data directory of its member.
        log_file: The log of all its starts.
    """

    def __init__(self, directory: Path) -> None:
        directory.mkdir()
        raft_port, self._http_port = find_free_ports(2)
        self.address = f"127.0.0.1:{raft_port}"
        self.data_dir = directory / "state"
        self.log_file = directory / "service.log"
        self._running: tuple[BaseProcess, Connection] | None = None

    def start(self, peers: Sequence[ShopService]) -> None:
        """Start the process, without waiting for it. It keeps the files of an earlier start."""
        receiver, sender = _FORK_SERVER.Pipe(duplex=False)
        addresses = [peer.address for peer in peers]
        arguments = (self.data_dir, self.log_file, self.address, addresses, self._http_port, sender)
        process = _FORK_SERVER.Process(target=_run_service, args=arguments)
        process.start()
        sender.close()
        self._running = (process, receiver)

    def wait_for_first_read(self) -> ShopContents:
        """Wait until the service listens, and return what it read right after `open` returned."""
        assert self._running is not None
        _, receiver = self._running
        assert receiver.poll(DEADLINE_S), f"{self.address} has not started"
        try:
            contents: ShopContents = receiver.recv()
        except EOFError:
            raise AssertionError(f"{self.address} has crashed while starting") from None
        return contents

    def kill(self) -> None:
        """Send SIGKILL to the process if it is running, and wait for its end."""
        if self._running is not None:
            process, receiver = self._running
            self._running = None
            process.kill()
            process.join()
            receiver.close()

    def put_setting(self, name: str) -> bool:
        """Write a setting, and return True once the cluster has acknowledged it."""
        return bool(self._request("PUT", f"/settings/{name}"))

    def add_order(self, item: str) -> None:
        """Add an order to the service's own data."""
        self._request("PUT", f"/orders/{item}")

    def read(self, consistency: str = "linearizable") -> ShopContents:
        """Return the settings and the orders."""
        settings = self._request("GET", f"/settings/{consistency}")
        return ShopContents(frozenset(settings), self._request("GET", "/orders"))

    def read_status(self) -> Any:
        """Return the member's status, as JSON."""
        return self._request("GET", "/status")

    def _request(self, method: str, path: str) -> Any:
        """Return the body of the response.

        Raises:
            HeroctlError: The member has raised an error of this class.
            Unreachable: The service is down, or was killed during the request.
        """
        client = http.client.HTTPConnection("127.0.0.1", self._http_port, timeout=DEADLINE_S)
        try:
            with closing(client):
                client.request(method, path)
                response = client.getresponse()
                body = json.loads(response.read())
        except (ConnectionError, http.client.HTTPException, json.JSONDecodeError) as error:
            raise errors.Unreachable(f"{self.address}: {error!r}") from error
        if response.status != HTTPStatus.OK:
            raise getattr(errors, body["error"])(body["message"])
        return body


def _run_service(
    data_dir: Path,
    log_file: Path,
    address: str,
    peers: list[str],
    http_port: int,
    first_read: Connection,
) -> None:
    """Open the member, read from it immediately, and serve requests until killed."""
    ctypes.CDLL(None).prctl(PR_SET_PDEATHSIG, signal.SIGKILL)
    os.dup2(os.open(log_file, os.O_CREAT | os.O_WRONLY | os.O_APPEND, 0o644), 2)
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(levelname)s %(message)s")
    shop = Shop(data_dir.with_name("shop.db"))
    node = ControlPlane.open(
        data_dir=data_dir,
        key_file="key",
        listen=address,
        peers=peers,
        backup="backups",
        extensions=[shop.hooks],
        wait_s=DEADLINE_S,
    )
    orders = shop.orders.split()
    # An election on a busy machine can outlast the default timeout.
    settings = node.within(DEADLINE_S).settings.list()
    with _ShopServer(http_port, node, shop) as server:
        first_read.send(ShopContents(frozenset(setting.name for setting in settings), orders))
        server.serve_forever()


class _ShopServer(ThreadingHTTPServer):
    def __init__(self, port: int, node: ControlPlane, shop: Shop) -> None:
        super().__init__(("127.0.0.1", port), _ShopHandler)
        self.node = node
        self.shop = shop


class _ShopHandler(BaseHTTPRequestHandler):
    server: _ShopServer

    def do_GET(self) -> None:
        try:
            status, result = HTTPStatus.OK, self._route()
        except errors.HeroctlError as error:
            status = HTTPStatus.SERVICE_UNAVAILABLE
            result = {"error": type(error).__name__, "message": error.message}
        body = json.dumps(result).encode()
        self.send_response(status)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def do_PUT(self) -> None:
        self.do_GET()

    def log_request(self, *_: object) -> None:
        """Keep the polling of a test out of the log."""

    def _route(self) -> object:
        node, shop = self.server.node, self.server.shop
        match self.command, *self.path.split("/")[1:]:
            case "PUT", "settings", name:
                return node.settings.put(name, True).revision
            case "GET", "settings", ("linearizable" | "stale") as consistency:
                return [setting.name for setting in node.settings.list(consistency=consistency)]
            case "PUT", "orders", item:
                shop.add(item)
                return None
            case "GET", "orders":
                return shop.orders.split()
            case "GET", "status":
                return node.status().to_json()
        raise errors.UsageError(f"no such route: {self.command} {self.path}")
