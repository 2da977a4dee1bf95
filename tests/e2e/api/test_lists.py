"""Long lists show one revision on real nodes, under steady writes and across a failover."""

from __future__ import annotations

import asyncio
import json
import subprocess
import sys
import threading
from pathlib import Path

import pytest

from heroctl_cli.local.cluster import LocalCluster
from heroctl_core import AsyncClient, Client
from heroctl_core.client import retry
from heroctl_core.client.response_parser import ResponseParser
from tests.harness.polling import DEADLINE_S
from tests.harness.stress.call_history import CallHistory
from tests.harness.stress.list_load import END, PREFIX, ListLoad

Rows = list[tuple[str, int]]


def list_with_command(addresses: list[str]) -> Rows:
    options = ["--prefix", PREFIX, "--addr", ",".join(addresses), "-o", "json"]
    text = subprocess.check_output(
        [sys.executable, "-m", "heroctl_cli", "setting", "list", *options]
    )
    return [(item["name"], item["meta"]["revision"]) for item in json.loads(text)]


async def list_backward(addresses: list[str]) -> Rows:
    async with AsyncClient(addresses) as client:
        return [(row.name, row.revision) for row in await client.settings.page(PREFIX, before=END)]


def list_while_leader_dies(cluster: LocalCluster, addresses: list[str]) -> Rows:
    """List through the leader, and kill it when the first rows have arrived."""
    leader = cluster.nodes[cluster.wait_leader()]
    feed = ResponseParser.feed

    def kill_and_feed(parser: ResponseParser, data: bytes) -> None:
        if PREFIX.encode() in data and threading.current_thread() is threading.main_thread():
            cluster.kill(leader.name)
        feed(parser, data)

    with Client(addresses) as client, pytest.MonkeyPatch.context() as patch:
        nodes = client._calls.nodes
        nodes.prefer(next(node for node in nodes.order if node.text == f"unix:{leader.socket}"))
        # Other threads would read a response that starts late, and would not kill the leader.
        patch.setattr(retry, "FIRST_BYTE_TIMEOUT_S", DEADLINE_S)
        patch.setattr(ResponseParser, "feed", kill_and_feed)
        rows = client.settings.list(PREFIX)
        assert not leader.is_running
        assert client.address != f"unix:{leader.socket}"
    return [(row.name, row.revision) for row in rows]


@pytest.mark.parametrize("rows", [8000, pytest.param(100_000, marks=pytest.mark.long)])
def test_lists_show_one_revision(tmp_path: Path, rows: int) -> None:
    history = CallHistory()
    with LocalCluster(tmp_path) as cluster:
        cluster.start()
        cluster.wait_ready()
        addresses = [f"unix:{node.socket}" for node in cluster.nodes.values()]
        load = ListLoad(Client(addresses), history, rows=rows)
        load.start()
        try:
            for fetch in (
                lambda: list_with_command(addresses),
                lambda: asyncio.run(list_backward(addresses)),
                lambda: list_while_leader_dies(cluster, addresses),
            ):
                min_revision = load.acknowledged_revision
                load.check(fetch(), min_revision)
        finally:
            load.stop()
    assert not history.violations
