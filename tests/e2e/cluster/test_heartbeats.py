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

from heroctl_cli.local.cluster import LocalCluster, LocalNode
from tests.harness.cli.subprocesses import heroctl
from tests.harness.forked import ForkedCluster

SILENCE_S = 5  # Heartbeats arrive every second, unless the machine is busy.


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[LocalCluster]:
    """Run three nodes that mark a machine as lost after a few seconds."""
    with ForkedCluster(tmp_path / "cluster") as three:
        for node in three.nodes.values():
            config = node.read_config()
            config["limits"] = {"node_silence_s": SILENCE_S}
            node.write_config(config)
        three.start()
        three.wait_ready()
        yield three


def run(node: LocalNode, *words: object) -> str:
    """Run a command that must succeed, and return its output."""
    done = heroctl(*words, HEROCTL_CONFIG=str(node.config_file))
    assert done.returncode == 0, done.stderr
    return str(done.stdout)


def read_machines(node: LocalNode) -> dict[str, dict[str, Any]]:
    """Return the metadata of each machine."""
    listed = run(node, "node", "list", "-o", "json", "--allow-stale")  # The leader may be changing.
    return {item["name"]: item["meta"] for item in json.loads(listed)}


def test_only_silent_machines_are_lost_after_leader_change(
    cluster: LocalCluster,
) -> None:
    """A new leader has no heartbeats yet, and must not mark machines as lost for that.

    A machine that never sent a heartbeat is left alone.
    """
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
            # The state is written before the leader receives the first heartbeat.
            cluster.wait(lambda: "seen_at" in read_machines(through)["beats"], "it beats")
            before = read_machines(through)
            assert before["beats"]["state"] == "ready"
            cluster.kill(leader)
            cluster.wait_leader()
            cluster.wait(lambda: read_machines(through)["pauses"]["state"] == "lost", "one is lost")
            after = read_machines(through)
            assert after["beats"]["state_at"] == before["beats"]["state_at"], "never lost"
            assert after["beats"]["seen_at"] > before["beats"]["seen_at"]
            assert "state" not in after["by-hand"]
            assert run(through, "node", "heartbeat", "pauses") == "node pauses: ready\n"
        finally:
            agent.terminate()
