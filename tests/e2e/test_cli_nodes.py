"""Machines that send heartbeats to three real servers, one of which is killed."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from test_cli_server import heroctl

from heroctl_cli.cluster.local_cluster import LocalCluster, LocalNode
from tests.harness.forked import ForkedCluster

SILENCE_S = 5  # of heartbeats that come each second, if the machine is not busy


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[LocalCluster]:
    """Three nodes that take a machine for lost after some seconds."""
    with ForkedCluster(tmp_path / "cluster", election_timeout_ms=300) as three:
        for node in three.nodes.values():
            config = node.read_config()
            config["limits"] = {"node_silence_s": SILENCE_S}
            node.write_config(config)
        three.start()
        three.wait_ready()
        yield three


def run(node: LocalNode, *words: object) -> str:
    """What a command line prints that works."""
    done = heroctl(*words, HEROCTL_CONFIG=str(node.config_file))
    assert done.returncode == 0, done.stderr
    return str(done.stdout)


def machines(node: LocalNode) -> dict[str, dict[str, Any]]:
    """What the cluster knows of each machine."""
    return {
        item["name"]: item["meta"] for item in json.loads(run(node, "node", "list", "-o", "json"))
    }


def test_machines_stay_while_the_leader_dies_and_come_back_after_silence(
    cluster: LocalCluster,
) -> None:
    """The next leader has heard nobody yet and marks nobody lost for that. Who is silent after that
    is lost, until the next heartbeat; who never sent one is left alone."""
    leader = cluster.wait_leader()
    through = next(node for name, node in cluster.nodes.items() if name != leader)
    with through.client() as client:
        for name in ("beats", "pauses", "by-hand"):
            client.request("PUT", f"/v1/nodes/{name}", body={"address": "10.0.0.1"})
    command = [sys.executable, "-m", "heroctl_cli", "node", "heartbeat", "beats", "--every", "1"]
    env = os.environ | {"HEROCTL_CONFIG": str(through.config_file)}
    with subprocess.Popen(command, env=env, stderr=subprocess.DEVNULL) as agent:
        try:
            assert run(through, "node", "heartbeat", "pauses") == "node pauses: ready\n"
            cluster.wait(lambda: machines(through)["beats"].get("state") == "ready", "it beats")
            before = machines(through)
            cluster.kill(leader)
            cluster.wait_leader()
            cluster.wait(lambda: machines(through)["pauses"]["state"] == "lost", "one is lost")
            after = machines(through)
            assert after["beats"]["state_at"] == before["beats"]["state_at"], "never lost"
            assert after["beats"]["seen_at"] > before["beats"]["seen_at"]
            assert "state" not in after["by-hand"]
            assert run(through, "node", "heartbeat", "pauses") == "node pauses: ready\n"
        finally:
            agent.terminate()
