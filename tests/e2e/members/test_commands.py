"""Membership commands on three real nodes: list, transfer leadership, join and remove."""

from __future__ import annotations

import json
import subprocess
import sys
from collections.abc import Iterator
from typing import Any

import pytest

from heroctl_cli.local.cluster import LocalCluster, LocalNode
from heroctl_core.base.local_ports import find_free_ports
from heroctl_core.errors import NotApplied
from tests.harness.cli.subprocesses import WAIT_S, heroctl
from tests.harness.forked import ForkedCluster


@pytest.fixture
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LocalCluster]:
    """Run three voters."""
    directory = tmp_path_factory.mktemp("members")
    with ForkedCluster(directory / "cluster") as three:
        three.start()
        three.wait_for_all_voters()
        yield three


def run(node: LocalNode, *words: object) -> Any:
    """Run a command against one node's socket or data directory."""
    return heroctl(*words, HEROCTL_CONFIG=str(node.config_file))


def members(node: LocalNode) -> dict[str, dict[str, Any]]:
    """Return the members by name, as `node` reports them."""
    output = run(node, "cluster", "members", "-o", "json")
    assert output.returncode == 0, output.stderr
    return {member["name"]: member for member in json.loads(output.stdout)}


def run_failing_server(node: LocalNode) -> subprocess.CompletedProcess[str]:
    """Run a server that is expected to exit, and return its result."""
    command = [sys.executable, "-m", "heroctl_cli", "server", "--config", str(node.config_file)]
    return subprocess.run(command, capture_output=True, text=True, timeout=WAIT_S, check=False)


def test_every_node_lists_members_with_lag_contact_and_version(cluster: LocalCluster) -> None:
    for node in cluster.nodes.values():
        output = members(node)
        assert [m["role"] for m in output.values()] == ["voter"] * 3
        assert [m["is_leader"] for m in output.values()].count(True) == 1
        assert all(
            m["lag"] is not None and m["heard_s"] < 5 and m["version"] for m in output.values()
        )
    table = run(cluster.nodes["node-1"], "cluster", "members").stdout.splitlines()
    assert table[0].split() == (
        [
            "MEMBER",
            "ADDRESS",
            "ROLE",
            "CONNECTED",
            "LAST",
            "CONTACT",
            "MATCH",
            "LAG",
            "VERSION",
            "ID",
            "KEY",
        ]
    )
    assert len(table) == 4


def test_transfer_leader_works_through_any_node(cluster: LocalCluster) -> None:
    any_node = cluster.nodes["node-1"]

    def hand_over(*to: str) -> str:
        """Return the command's output, retrying because a busy node may take over too late."""

        def output() -> str | None:
            done = run(any_node, "cluster", "transfer-leader", *to)
            assert done.returncode in (0, NotApplied.exit_code), done.stderr
            return done.stdout or None

        return cluster.wait(output, "another node leads")

    for name in cluster.nodes:
        assert hand_over(name) == f"leader: {name}\n"
    before = cluster.wait_leader()
    assert hand_over() != f"leader: {before}\n"
    assert run(any_node, "cluster", "transfer-leader", "nobody").returncode == 6


def test_empty_node_joins_through_member_address(cluster: LocalCluster) -> None:
    member = cluster.nodes["node-1"]
    directory = member.directory.with_name("node-4")
    directory.mkdir()
    api, raft = (f"127.0.0.1:{port}" for port in find_free_ports(2))
    config = member.read_config()
    config["cluster"] = {"name": "local"}
    config["node"] = {"name": "node-4", "data_dir": str(directory / "data")}
    config["raft"] |= {"listen": raft, "peers": {}}
    config["api"] = {"listen": api, "socket": str(directory / "heroctl.sock")}
    new = LocalNode("node-4", directory, api, raft)
    new.write_config(config)
    refused = run_failing_server(new)
    assert refused.returncode == 2
    assert "heroctl cluster join" in refused.stderr
    joined = run(new, "cluster", "join", member.raft)
    assert joined.returncode == 0, joined.stderr
    cluster.nodes["node-4"] = new
    cluster.start("node-4")
    cluster.wait_for_all_voters()
    assert run(new, "cluster", "join", member.raft).returncode == 9


def test_removed_server_exits_9_and_cannot_restart(cluster: LocalCluster) -> None:
    leader = cluster.wait_leader()
    through = next(node for name, node in cluster.nodes.items() if name != leader)
    # There is no terminal and no --yes.
    assert run(through, "cluster", "remove", leader).returncode == 2
    done = run(through, "cluster", "remove", leader, "--yes")
    assert (done.returncode, done.stdout) == (0, f"member {leader}: removed\n"), done.stderr
    gone = cluster.nodes[leader]
    assert gone.process is not None
    assert gone.process.wait(WAIT_S) == 9
    assert "was removed from cluster local at log index" in cluster.read_log_tail(leader)
    again = run_failing_server(gone)
    assert again.returncode == 9
    assert "was removed from cluster local" in again.stderr
    assert f"move {gone.data_dir} aside" in again.stderr
    assert members(through).keys() == cluster.nodes.keys() - {leader}
