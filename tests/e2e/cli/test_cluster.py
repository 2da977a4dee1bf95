"""The CLI on three real nodes: reads and writes, quorum loss, and snapshots under load."""

from __future__ import annotations

import json
import threading
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from heroctl_cli.local.cluster import LocalCluster
from heroctl_core.errors import ReadOnly
from tests.harness.cli.subprocesses import heroctl
from tests.harness.forked import ForkedCluster

JOB = "name: {}\nspec: {{image: web}}\n"


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[LocalCluster]:
    """Run three ready nodes."""
    with ForkedCluster(tmp_path / "cluster") as three:
        three.start()
        three.wait_ready()
        yield three


@pytest.fixture
def at(cluster: LocalCluster) -> Callable[..., Any]:
    """Return a function that runs a command against one node's socket."""

    def run(name: str, *words: object) -> Any:
        return heroctl(*words, HEROCTL_CONFIG=str(cluster.nodes[name].config_file))

    return run


def find_roles(cluster: LocalCluster) -> tuple[str, list[str]]:
    """Return the names of the leader and the followers."""
    leader = cluster.wait_leader()
    return leader, [name for name in cluster.nodes if name != leader]


def test_write_through_any_node_is_read_through_every_node(
    cluster: LocalCluster, at: Callable[..., Any], tmp_path: Path
) -> None:
    for number, name in enumerate(cluster.nodes):
        path = tmp_path / "job.yaml"
        path.write_text(JOB.format(f"j{number}"))
        assert at(name, "job", "put", "-f", path).returncode == 0
        for other in cluster.nodes:
            listed = json.loads(at(other, "job", "list", "-o", "json").stdout)
            assert [job["name"] for job in listed] == [f"j{i}" for i in range(number + 1)]
    members = json.loads(at("node-2", "cluster", "members", "-o", "json").stdout)
    assert [(m["name"], m["role"], m["is_connected"]) for m in members] == [
        (name, "voter", True) for name in cluster.nodes
    ]


def test_cluster_survives_leader_kill(cluster: LocalCluster) -> None:
    leader, others = find_roles(cluster)
    with cluster.nodes[leader].client() as client:
        client.request("PUT", "/v1/jobs/a", body={"spec": {}})
    cluster.kill(leader)
    assert cluster.wait_leader() in others
    with cluster.nodes[others[0]].client() as client:
        assert client.get("/v1/jobs/a").body["name"] == "a"
        client.request("PUT", "/v1/jobs/b", body={"spec": {}})
    cluster.start(leader)
    cluster.wait_ready(leader)
    with cluster.nodes[leader].client() as client:
        assert [job["name"] for job in client.get("/v1/jobs").body["items"]] == ["a", "b"]


def test_quorum_loss_fails_writes_immediately_and_marks_reads_stale(
    cluster: LocalCluster, at: Callable[..., Any], tmp_path: Path
) -> None:
    path = tmp_path / "job.yaml"
    path.write_text(JOB.format("a"))
    assert at("node-3", "job", "put", "-f", path).returncode == 0
    cluster.kill("node-1", "node-2")
    cluster.wait(lambda: cluster.status("node-3")["mode"] == "READ_ONLY", "READ_ONLY")
    with cluster.nodes["node-3"].client() as client:
        with pytest.raises(ReadOnly):  # A write that waited for its deadline would raise NoLeader.
            client.request("PUT", "/v1/jobs/a", body={"spec": {}})
        refused = at("node-3", "job", "put", "-f", path)
        assert refused.returncode == 4 and "--force-bootstrap" in refused.stderr
        assert client.get("/v1/jobs/a", {"consistency": "stale"}).age_s is not None
    listed = at("node-3", "job", "list")
    assert listed.returncode == 0 and "a " in listed.stdout and "s old" in listed.stderr
    assert at("node-3", "status", "--exit-code").returncode == 4
    saved = at("node-3", "snapshot", "save", tmp_path / "snap")
    assert saved.returncode == 0 and "no quorum" in saved.stderr
    assert at("node-3", "snapshot", "verify", tmp_path / "snap").returncode == 0
    cluster.start("node-1", "node-2")
    cluster.wait_ready()
    assert at("node-3", "job", "put", "-f", path).returncode == 0


def test_follower_snapshot_under_load_has_all_acknowledged_writes(
    cluster: LocalCluster, at: Callable[..., Any], tmp_path: Path
) -> None:
    leader, (follower, _) = find_roles(cluster)
    stop = threading.Event()
    written: list[int] = []

    def write() -> None:
        with cluster.nodes[leader].client() as client:
            while not stop.is_set():
                client.request("PUT", f"/v1/jobs/j{len(written):06}", body={"spec": {}})
                written.append(1)

    writer = threading.Thread(target=write)
    writer.start()
    try:
        cluster.wait(lambda: len(written) >= 50, "fifty writes")
        before = len(written)
        saved = at(follower, "snapshot", "save", tmp_path / "snap", "-o", "json")
    finally:
        stop.set()
        writer.join()
    assert saved.returncode == 0, saved.stderr
    assert json.loads(saved.stdout)["counts"]["jobs"] >= before
    assert at(follower, "snapshot", "verify", tmp_path / "snap").returncode == 0
