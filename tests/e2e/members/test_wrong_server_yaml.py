"""A wrong name or address in server.yaml costs no member, and both sides report it."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from heroctl_cli.local.cluster import LocalCluster, LocalNode
from heroctl_core.base.local_ports import find_free_ports
from tests.harness.cli.subprocesses import heroctl
from tests.harness.forked import ForkedCluster

ELECTION_MS = 500


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[LocalCluster]:
    """Run three ready nodes."""
    with ForkedCluster(tmp_path / "cluster", election_timeout_ms=ELECTION_MS) as three:
        three.start()
        three.wait_for_all_voters()
        yield three


def clone_node(cluster: LocalCluster, source: str, key: str) -> tuple[LocalNode, dict[str, Any]]:
    """Return a node with another's configuration and new addresses, not yet written."""
    directory = cluster.directory / key
    directory.mkdir()
    raft, api = (f"127.0.0.1:{port}" for port in find_free_ports(2))
    node = cluster.nodes[key] = LocalNode(key, directory, api, raft)
    config = cluster.nodes[source].read_config()
    config["node"]["data_dir"] = str(node.data_dir)
    config["raft"]["listen"] = config["raft"]["peers"][source] = raft
    config["api"] = {"listen": api, "socket": str(node.socket)}
    return node, config


def wait_for_warning(cluster: LocalCluster, name: str, words: str) -> str:
    """Wait for a status warning that contains `words`, and return it."""

    def output() -> str | None:
        return next((w for w in cluster.status(name)["warnings"] if words in w), None)

    return cluster.wait(output, f"{name} says: {words}")


def read_member_ids(cluster: LocalCluster, name: str) -> dict[str, str]:
    """Return each member's id by name, as one node knows them."""
    return {m["name"]: m["member_id"] for m in cluster.status(name)["members"]}


def read_ids_if_healthy(cluster: LocalCluster, name: str) -> dict[str, str] | None:
    """Return the member ids if the node is in NORMAL mode."""
    return read_member_ids(cluster, name) if cluster.status(name)["mode"] == "NORMAL" else None


def test_duplicate_node_name_does_not_evict_member(cluster: LocalCluster) -> None:
    """The replacement of node-1 is wrongly named node-3, and joins only once renamed."""
    before = read_member_ids(cluster, "node-2")
    output = heroctl(
        "cluster", "transfer-leader", "node-2",
        HEROCTL_CONFIG=str(cluster.nodes["node-1"].config_file),
    )  # fmt: skip
    assert output.returncode == 0, output.stderr
    spare, config = clone_node(cluster, "node-3", "spare")
    spare.write_config(config)
    cluster.kill("node-1")
    cluster.start("spare")
    for name in ("node-2", "node-3"):
        assert spare.raft in wait_for_warning(cluster, name, "node-3 also runs at")
    assert cluster.nodes["node-3"].raft in wait_for_warning(cluster, "spare", "node-3 also runs at")
    for _ in range(2):
        cluster.stop("node-3")
        cluster.start("node-3")
        cluster.wait_ready("node-2", "node-3")
        assert read_member_ids(cluster, "node-2") == read_member_ids(cluster, "node-3") == before
    cluster.stop("spare")
    config["node"]["name"] = "node-1"
    config["raft"]["peers"] |= {"node-1": spare.raft, "node-3": cluster.nodes["node-3"].raft}
    spare.write_config(config)
    cluster.start("spare")
    after = cluster.wait(lambda: read_ids_if_healthy(cluster, "spare"), "three voters")
    assert (after["node-2"], after["node-3"]) == (before["node-2"], before["node-3"])
    assert after["node-1"] != before["node-1"]


def test_wrong_address_is_reported_on_both_sides(cluster: LocalCluster) -> None:
    """node-3 listens on a different port than its entry in raft.peers."""
    node = cluster.nodes["node-3"]
    config = node.read_config()
    config["raft"]["listen"] = f"127.0.0.1:{find_free_ports(1)[0]}"
    cluster.stop("node-3")
    node.write_config(config)
    cluster.start("node-3")
    words = f"node-3 is unreachable at {node.raft}: connection refused"
    for name in cluster.nodes:
        wait_for_warning(cluster, name, words)
    for name in ("node-1", "node-3"):
        output = heroctl("cluster", "members", HEROCTL_CONFIG=str(cluster.nodes[name].config_file))
        assert words in output.stderr, (name, output)
    assert words in cluster.read_log_tail("node-1")


def test_unreachable_advertised_address_is_not_adopted(cluster: LocalCluster) -> None:
    node = cluster.nodes["node-3"]
    wrong = f"127.0.0.1:{find_free_ports(1)[0]}"
    config = node.read_config()
    config["raft"]["peers"]["node-3"] = wrong
    cluster.stop("node-3")
    node.write_config(config)
    cluster.start("node-3")
    cluster.wait_for_all_voters()
    wait_for_warning(
        cluster, cluster.wait_leader(), f"node-3 is unreachable at {wrong}: connection refused"
    )
    config_file = str(cluster.nodes["node-1"].config_file)
    cluster.wait(
        lambda: (
            not heroctl(
                "cluster", "transfer-leader", "node-3", HEROCTL_CONFIG=config_file
            ).returncode
        ),
        "node-3 leads",
    )
    wait_for_warning(cluster, "node-1", f"node-3 is unreachable at {wrong}: connection refused")
    for name in cluster.nodes:
        output = {m["name"]: m["address"] for m in cluster.status(name)["members"]}
        assert output["node-3"] == node.raft


def test_new_node_with_wrong_address_is_warned(cluster: LocalCluster) -> None:
    new, config = clone_node(cluster, "node-3", "node-4")
    wrong = f"127.0.0.1:{find_free_ports(1)[0]}"
    config["node"]["name"] = "node-4"
    config["raft"]["peers"] |= {"node-3": cluster.nodes["node-3"].raft, "node-4": wrong}
    new.write_config(config)
    cluster.start("node-4")
    words = f"node-4 is unreachable at {wrong}: connection refused"
    wait_for_warning(cluster, "node-4", words)
    wait_for_warning(cluster, cluster.status("node-1")["leader"], words)


def test_first_start_reports_unreachable_peer(tmp_path: Path) -> None:
    with ForkedCluster(tmp_path / "cluster", election_timeout_ms=ELECTION_MS) as three:
        config = three.nodes["node-2"].read_config()
        config["raft"]["peers"]["node-3"] = "node-3.invalid:7101"
        three.nodes["node-2"].write_config(config)
        three.start("node-1", "node-2")
        missing = three.nodes["node-3"].raft
        wait_for_warning(three, "node-1", f"node-3 is unreachable at {missing}: connection refused")
        wait_for_warning(three, "node-2", "node-3 is unreachable at node-3.invalid:7101: ")
