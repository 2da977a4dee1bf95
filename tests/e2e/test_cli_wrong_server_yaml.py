"""Real nodes whose server.yaml has a wrong name or address: nobody is lost, both sides say so."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from test_cli_server import heroctl

from heroctl_cli.cluster.local_cluster import LocalCluster, LocalNode, find_free_ports
from tests.harness.forked import ForkedCluster

ELECTION_MS = 500


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[LocalCluster]:
    """Three nodes that serve."""
    with ForkedCluster(tmp_path / "cluster", election_timeout_ms=ELECTION_MS) as three:
        three.start()
        three.wait_for_all_voters()
        yield three


def copied(cluster: LocalCluster, source: str, key: str) -> tuple[LocalNode, dict[str, Any]]:
    """A machine with the server.yaml of another one, at addresses of its own; not written yet."""
    folder = cluster.directory / key
    folder.mkdir()
    raft, api = (f"127.0.0.1:{port}" for port in find_free_ports(2))
    node = cluster.nodes[key] = LocalNode(key, folder, api, raft)
    config = cluster.nodes[source].read_config()
    config["node"]["data_dir"] = str(node.data_dir)
    config["raft"]["listen"] = config["raft"]["peers"][source] = raft
    config["api"] = {"listen": api, "socket": str(node.socket)}
    return node, config


def warned(cluster: LocalCluster, name: str, words: str) -> str:
    """The warning of a node's status with those words, once it is there."""

    def told() -> str | None:
        return next((w for w in cluster.status(name)["warnings"] if words in w), None)

    return cluster.wait(told, f"{name} says: {words}")


def ids(cluster: LocalCluster, name: str) -> dict[str, str]:
    """The members as a node knows them: name and member id."""
    return {m["name"]: m["member_id"] for m in cluster.status(name)["members"]}


def whole(cluster: LocalCluster, name: str) -> dict[str, str] | None:
    """The members, once a node sees three connected voters."""
    return ids(cluster, name) if cluster.status(name)["mode"] == "NORMAL" else None


def test_a_forgotten_node_name_costs_no_member(cluster: LocalCluster) -> None:
    """node-1 is dead, and its replacement still says that it is node-3. Every node names both; when
    node-3 is restarted, it stays a member, and the cluster has its quorum. With the right name the
    new machine takes the place of the dead one."""
    before = ids(cluster, "node-2")
    told = heroctl(
        "cluster", "transfer-leader", "node-2",
        HEROCTL_CONFIG=str(cluster.nodes["node-1"].config_file),
    )  # fmt: skip
    assert told.returncode == 0, told.stderr
    spare, config = copied(cluster, "node-3", "spare")
    spare.write_config(config)
    cluster.kill("node-1")
    cluster.start("spare")
    for name in ("node-2", "node-3"):
        assert spare.raft in warned(cluster, name, "node-3 also runs at")
    assert cluster.nodes["node-3"].raft in warned(cluster, "spare", "node-3 also runs at")
    for _ in range(2):
        cluster.stop("node-3")
        cluster.start("node-3")
        cluster.wait_ready("node-2", "node-3")
        assert ids(cluster, "node-2") == ids(cluster, "node-3") == before
    cluster.stop("spare")
    config["node"]["name"] = "node-1"
    config["raft"]["peers"] |= {"node-1": spare.raft, "node-3": cluster.nodes["node-3"].raft}
    spare.write_config(config)
    cluster.start("spare")
    after = cluster.wait(lambda: whole(cluster, "spare"), "three voters")
    assert (after["node-2"], after["node-3"]) == (before["node-2"], before["node-3"])
    assert after["node-1"] != before["node-1"]


def test_a_wrong_address_is_told_on_both_sides(cluster: LocalCluster) -> None:
    """node-3 listens at another port than its own entry in raft.peers says."""
    node = cluster.nodes["node-3"]
    config = node.read_config()
    config["raft"]["listen"] = f"127.0.0.1:{find_free_ports(1)[0]}"
    cluster.stop("node-3")
    node.write_config(config)
    cluster.start("node-3")
    words = f"node-3 is unreachable at {node.raft}: connection refused"
    for name in cluster.nodes:
        warned(cluster, name, words)
    for name in ("node-1", "node-3"):
        told = heroctl("cluster", "members", HEROCTL_CONFIG=str(cluster.nodes[name].config_file))
        assert words in told.stderr, (name, told)
    assert words in cluster.read_log_tail("node-1")


def test_a_wrong_address_is_not_taken_over(cluster: LocalCluster) -> None:
    """The others know a better one of node-3, which goes on as a member; as the leader, too."""
    node, wrong = cluster.nodes["node-3"], f"127.0.0.1:{find_free_ports(1)[0]}"
    config = node.read_config()
    config["raft"]["peers"]["node-3"] = wrong
    cluster.stop("node-3")
    node.write_config(config)
    cluster.start("node-3")
    cluster.wait_for_all_voters()
    warned(cluster, cluster.wait_leader(), f"node-3 is unreachable at {wrong}: connection refused")
    config_file = str(cluster.nodes["node-1"].config_file)
    cluster.wait(
        lambda: (
            not heroctl(
                "cluster", "transfer-leader", "node-3", HEROCTL_CONFIG=config_file
            ).returncode
        ),
        "node-3 leads",
    )
    warned(cluster, "node-1", f"node-3 is unreachable at {wrong}: connection refused")
    for name in cluster.nodes:
        told = {m["name"]: m["address"] for m in cluster.status(name)["members"]}
        assert told["node-3"] == node.raft


def test_a_new_node_with_a_wrong_own_address_hears_of_it(cluster: LocalCluster) -> None:
    """It is not taken in: the leader does not reach it. Both say where."""
    new, config = copied(cluster, "node-3", "node-4")
    wrong = f"127.0.0.1:{find_free_ports(1)[0]}"
    config["node"]["name"] = "node-4"
    config["raft"]["peers"] |= {"node-3": cluster.nodes["node-3"].raft, "node-4": wrong}
    new.write_config(config)
    cluster.start("node-4")
    words = f"node-4 is unreachable at {wrong}: connection refused"
    warned(cluster, "node-4", words)
    warned(cluster, cluster.status("node-1")["leader"], words)


def test_a_first_start_says_who_is_missing(tmp_path: Path) -> None:
    """Two of three are there; for one of them the third one's name means nothing."""
    with ForkedCluster(tmp_path / "cluster", election_timeout_ms=ELECTION_MS) as three:
        config = three.nodes["node-2"].read_config()
        config["raft"]["peers"]["node-3"] = "node-3.invalid:7101"
        three.nodes["node-2"].write_config(config)
        three.start("node-1", "node-2")
        missing = three.nodes["node-3"].raft
        warned(three, "node-1", f"node-3 is unreachable at {missing}: connection refused")
        warned(three, "node-2", "node-3 is unreachable at node-3.invalid:7101: ")
