"""Timeouts and failover while a list is arriving."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from heroctl_cli.cluster.connection import connect_to_first_reachable
from heroctl_core import Client, Unreachable
from heroctl_core.client import retry
from heroctl_core.client.blocking import connection
from heroctl_core.client.dialing import NodeAddress
from heroctl_core.client.response_parser import ResponseParser
from heroctl_core.client.wire import build_call
from tests.harness.in_memory.memory_node import ServedNode, serve
from tests.harness.injectors.held_link import HeldLink
from tests.harness.servers.scripted_node import ScriptedNode

ROWS = 20


@pytest.fixture
def served(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[ServedNode]:
    """Serve a list that takes many reads from the socket."""
    monkeypatch.setattr("heroctl_core.server.pages.PAGE_BYTES", 200_000)
    with serve(tmp_path) as node:
        for number in range(ROWS):
            node.node.settings.put(f"row-{number}", "x" * 60_000)
        yield node


def test_only_the_default_timeout_is_renewed(
    served: ServedNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Each read from the socket appears to take ten seconds."""
    reads: list[None] = []
    feed = ResponseParser.feed
    monotonic = connection.monotonic
    monkeypatch.setattr(ResponseParser, "feed", lambda *data: reads.append(feed(*data)))
    monkeypatch.setattr(connection, "monotonic", lambda: monotonic() + 10 * len(reads))
    with connect_to_first_reachable([f"unix:{served.socket}"]) as client:
        assert len(client.settings.list()) == ROWS
        reads.clear()
        with pytest.raises(Unreachable, match="timeout"):
            client.within(30).settings.list()


def test_only_three_attempts_renew_the_timeout() -> None:
    nodes = retry.NodeSelector([NodeAddress("unix:/node")])
    tries = retry.RetryState(build_call("GET", "/v1/jobs"), nodes, 15.0, renewal_s=15.0)
    for now_s in (10.0, 20.0, 30.0, 40.0):
        tries.record_list_progress(now_s, is_start=True)
    assert tries.until_s == 45.0


def test_list_leaves_a_node_that_falls_silent(
    served: ServedNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(retry, "_BODY_PAUSE_FACTOR", 0.05)
    with closing(HeldLink(served.address)) as link:
        link.response_bytes = 100_000
        with Client([link.address, served.address], token=served.token(), fail_fast=True) as client:
            assert len(client.settings.list()) == ROWS
            assert link.responses


def test_list_that_a_proxy_ends_early_is_repeated() -> None:
    head = b"HTTP/1.0 200 OK\r\nContent-Type: application/json\r\nX-Heroctl-Revision: 1\r\n\r\n"
    start = head + b'{"kind":"job","items":['
    with (
        closing(ScriptedNode(start, start + b'],"next":null}')) as node,
        Client(node.address) as cp,
    ):
        assert cp.jobs.list() == []
        assert len(node.requests) == 2
