"""Long work for somebody who does not wait for it any more: it ends, and holds nobody."""

from __future__ import annotations

import select
import socket
import threading
from collections.abc import Iterator
from typing import Any

import pytest

from heroctl_core.server.http import api_server, connection
from heroctl_core.state.table_view import TableView
from tests.harness.memory_node import ServedNode

LONG_S = 20.0


class EndlessList:
    """The rows of a table that has no end while it `is_long`."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch, served: ServedNode) -> None:
        self.begun, self.ended = threading.Event(), threading.Event()
        self.is_long = True
        served.node.jobs.put("web", {})
        self._row = served.node.replicator.machine.get("jobs", "web")
        monkeypatch.setattr(TableView, "by_name", lambda *_: self._rows())
        host, port = served.address.split(":")
        self.client = socket.create_connection((host, int(port)), LONG_S)
        head = (
            f"GET /v1/jobs?prefix=x HTTP/1.1\r\nAuthorization: Bearer {self._token(served)}\r\n\r\n"
        )
        self.client.sendall(head.encode())
        assert self.begun.wait(LONG_S)

    @staticmethod
    def _token(served: ServedNode) -> str:
        return served.token({"resource": "job", "name": "api", "actions": ["read"]})

    def _rows(self) -> Iterator[tuple[str, Any]]:
        try:
            while self.is_long:
                self.begun.set()
                yield "web", self._row
        finally:
            self.ended.set()


@pytest.fixture
def endless(monkeypatch: pytest.MonkeyPatch, served: ServedNode) -> Iterator[EndlessList]:
    """A client waits for a list that is never done."""
    asked = EndlessList(monkeypatch, served)
    yield asked
    asked.client.close()


def test_a_list_ends_when_its_client_has_gone(
    endless: EndlessList, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Who hangs up looks like one who sends nothing more, and still reads: so after a while."""
    monkeypatch.setattr(connection, "_HALF_CLOSE_TIMEOUT_S", 0.1)
    endless.client.close()
    assert endless.ended.wait(LONG_S)


def test_who_only_sends_nothing_more_gets_the_answer(endless: EndlessList) -> None:
    """And nothing before it."""
    endless.client.shutdown(socket.SHUT_WR)
    assert select.select([endless.client], [], [], 1.5)[0] == []
    endless.is_long = False
    assert endless.client.recv(100).startswith(b"HTTP/1.1 200 OK\r\n")


def test_a_server_that_stops_does_not_wait_for_a_list(
    endless: EndlessList, served: ServedNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Only as long as for any answer."""
    monkeypatch.setattr(api_server, "_SHUTDOWN_TIMEOUT_S", 0.1)
    stopping = threading.Thread(target=served.server.close, daemon=True)
    stopping.start()
    stopping.join(LONG_S)
    assert endless.ended.is_set() and not stopping.is_alive()
