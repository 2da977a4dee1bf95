"""Clients with their real timeouts, over TLS on an emulated network."""

from __future__ import annotations

import asyncio
import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from heroctl_core import AsyncClient, Client
from tests.harness.blocking_adapter import BlockingAdapter
from tests.harness.injectors.emulated_cluster import CLIENT, EmulatedCluster
from tests.harness.polling import DEADLINE_S, wait

pytestmark = pytest.mark.system


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[EmulatedCluster]:
    with EmulatedCluster(tmp_path / "cluster") as created:
        created.start()
        created.wait_for_all_voters()
        created.make_token()
        with created.network.enter(CLIENT):
            yield created


@pytest.fixture(params=[Client, AsyncClient])
def cp(request: pytest.FixtureRequest, cluster: EmulatedCluster) -> Iterator[Any]:
    client = request.param(cluster.urls(), token_file=cluster.token_file, ca_file=cluster.ca_file)
    loop = asyncio.new_event_loop()
    adapted = client if request.param is Client else BlockingAdapter(client, loop)
    with closing(loop), adapted:
        yield adapted.within(DEADLINE_S)


@pytest.mark.long
def test_writes_are_applied_once_on_slow_narrow_and_dead_links(
    cluster: EmulatedCluster, cp: Any
) -> None:
    network = cluster.network
    links = cluster.client_links
    cp.jobs.put("web", {"step": 1})
    network.shape(links, rtt_s=1.1)
    cp.jobs.put("web", {"step": 2})
    network.shape(links, uplink_mbit=0.25)
    cp.jobs.put("web", {"text": "x" * 180_000})
    network.shape(links)
    network.forget_connections(links)
    cp.jobs.put("web", {"step": 4})
    assert cp.jobs.get("web").version == 4


def test_watch_command_leaves_a_node_that_lost_power(
    cluster: EmulatedCluster, tmp_path: Path
) -> None:
    leader, follower, _ = cluster.wait_roles()
    environment = os.environ | {
        "HEROCTL_ADDR": ",".join([*cluster.urls(follower), *cluster.urls(leader)]),
        "HEROCTL_TOKEN_FILE": str(cluster.token_file),
        "HEROCTL_CACERT": str(cluster.ca_file),
    }
    command = [sys.executable, "-m", "heroctl_cli", "job", "watch", "--since", "1.0"]
    output = tmp_path / "output"
    with (
        Client(f"unix:{cluster.nodes[leader].socket}").within(DEADLINE_S) as writer,
        output.open("w") as file,
        subprocess.Popen(command, env=environment, stdout=file, stderr=file) as watch,
    ):
        try:
            writer.jobs.put("before", {})
            wait(lambda: "job before" in output.read_text())
            cluster.power_off(follower)
            writer.jobs.put("after", {})
            wait(lambda: "job after" in output.read_text())
        finally:
            watch.kill()
    # A stream that had to be given up would have left a warning.
    lines = [line.partition(":")[0] for line in output.read_text().splitlines()]
    assert lines == ["put job before", "put job after"]
