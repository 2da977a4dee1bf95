"""A server that starts before its machine has the address on which it listens."""

from __future__ import annotations

import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from heroctl_cli.local.cluster import LocalCluster, LocalNode
from heroctl_core.base.files.directory_locks import lock_dir
from tests.harness.cli.node_commands import heroctl
from tests.harness.machines.namespaces import Namespaces, run
from tests.harness.polling import DEADLINE_S, wait

LATE_IP = "10.93.0.77"
WAITING = "waiting until this machine has the address"
WITHOUT_WAITING_TIME = """
import sys
from heroctl_cli.local import addresses as local_addresses
from heroctl_cli.main import run

local_addresses.WAIT_S = 0
sys.exit(run(sys.argv[1:]))
"""

pytestmark = pytest.mark.system


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[LocalCluster]:
    """Prepare one node in its own network namespace, without starting it."""
    with closing(Namespaces(["node-1"])) as network:
        network.make()
        with LocalCluster(tmp_path / "cluster", size=1, tls=True) as prepared:
            prepared.nodes["node-1"].command_prefix = network.inside("node-1")
            yield prepared


def listen_on_late_address(node: LocalNode, block: str) -> None:
    config = node.read_config()
    config["raft"]["peers"] = {}
    config[block]["listen"] = f"{LATE_IP}:7300"
    node.write_config(config)


def start_until_waiting(cluster: LocalCluster, block: str) -> LocalNode:
    node = cluster.nodes["node-1"]
    listen_on_late_address(node, block)
    assert heroctl(node, "cluster", "bootstrap").returncode == 0
    cluster.start()
    cluster.wait(lambda: f"{WAITING} of {block}.listen" in node.log_file.read_text(), "it waits")
    return node


@pytest.mark.parametrize("block", ["raft", "api"])
def test_member_serves_once_its_address_exists(cluster: LocalCluster, block: str) -> None:
    node = start_until_waiting(cluster, block)
    assert node.process is not None
    node.process.send_signal(signal.SIGHUP)
    run(*node.command_prefix, "ip", "address", "add", f"{LATE_IP}/24", "dev", "wire")
    cluster.wait_ready()
    wait(lambda: "was reloaded" in node.log_file.read_text())


def test_waiting_member_leaves_its_directory_unlocked_and_can_be_stopped(
    cluster: LocalCluster,
) -> None:
    node = start_until_waiting(cluster, "raft")
    lock_dir(node.data_dir).release()
    assert cluster.stop() == {"node-1": 0}


def test_member_gives_up_after_the_waiting_time(cluster: LocalCluster) -> None:
    node = cluster.nodes["node-1"]
    listen_on_late_address(node, "raft")
    assert heroctl(node, "cluster", "bootstrap").returncode == 0
    server = [sys.executable, "-c", WITHOUT_WAITING_TIME, "server", "--config", node.config_file]
    done = subprocess.run(
        [*node.command_prefix, *server], capture_output=True, check=False, timeout=DEADLINE_S
    )
    assert done.returncode == 2 and b"does not have that address" in done.stderr, done.stderr


def test_node_without_a_cluster_does_not_wait(cluster: LocalCluster) -> None:
    node = cluster.nodes["node-1"]
    listen_on_late_address(node, "raft")
    cluster.start(bootstrap=True)
    assert node.process is not None and node.process.wait(DEADLINE_S) == 2
    assert "does not have that address" in node.log_file.read_text()
