"""A forced bootstrap from the CLI while the majority still serves behind a partition."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from heroctl_core import Client
from tests.harness.cli.subprocesses import heroctl
from tests.harness.stress.faulty_cluster import FaultyCluster

pytestmark = pytest.mark.long

CLUSTER = "faults"


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[FaultyCluster]:
    """Run three nodes on a network that can be partitioned."""
    with FaultyCluster(tmp_path / "cluster", size=3, tls=True) as nodes:
        nodes.start()
        nodes.wait_ready()
        yield nodes


@pytest.fixture
def at(cluster: FaultyCluster) -> Callable[..., Any]:
    """Return a function that runs a command on one node's machine."""

    def run(name: str, *words: object) -> Any:
        return heroctl(*words, HEROCTL_CONFIG=str(cluster.nodes[name].config_file))

    return run


def write(cluster: FaultyCluster, name: str, job: str) -> None:
    """Store a job through one node, retrying if the partition causes an election."""
    with Client([f"unix:{cluster.nodes[name].socket}"]) as client:
        client.request("PUT", f"/v1/jobs/{job}", body={"spec": {}})


def jobs(cluster: FaultyCluster, name: str) -> list[str]:
    with cluster.nodes[name].client() as client:
        return [job["name"] for job in client.get("/v1/jobs").body["items"]]


def test_forced_node_is_contested_and_yields_to_hidden_majority(
    cluster: FaultyCluster, at: Callable[..., Any], tmp_path: Path
) -> None:
    """Both sides accept writes. After healing, the majority continues to serve."""
    write(cluster, "node-1", "kept")
    archive = tmp_path / "snap.tar.gz"
    assert at("node-3", "snapshot", "save", archive).returncode == 0
    if cluster.leader() == "node-3":
        cluster.stop("node-3")
        cluster.wait(lambda: cluster.leader() in ("node-1", "node-2"), "another leader")
        cluster.start("node-3")
        cluster.wait_ready()
    cluster.network.cut(["node-3"], ["node-1", "node-2"])
    cluster.network.cut(["node-1", "node-2"], ["node-3"])
    cluster.wait(lambda: cluster.status("node-3")["mode"] == "READ_ONLY", "READ_ONLY")
    confirmed = ("--yes", "--confirm-cluster", CLUSTER)
    forced = at("node-3", "snapshot", "restore", archive, "--force-bootstrap", *confirmed)
    assert forced.returncode == 0, forced.stderr
    write(cluster, "node-3", "minority")
    write(cluster, "node-1", "majority")
    assert "UNCONFIRMED: " in at("node-3", "status").stderr
    cluster.network.heal()
    cluster.wait(lambda: cluster.status("node-3")["fencing"] == "contested", "contested")
    shown = at("node-3", "status", "--exit-code")
    assert shown.returncode == 4 and "CONTESTED: " in shown.stderr, shown.stderr
    write(cluster, "node-2", "after")
    refused = at("node-3", "cluster", "resume", "-o", "json")
    assert refused.returncode == 9, refused.stderr
    assert "is still running" in json.loads(refused.stderr)["message"]
    requested = at("node-3", "cluster", "yield", "node-1")
    assert requested.returncode == 2 and f"--yes --confirm-cluster {CLUSTER}" in requested.stderr
    wrong = at("node-3", "cluster", "yield", "node-1", "--yes", "--confirm-cluster", "x")
    assert wrong.returncode == 9, wrong.stderr
    healthy = at("node-1", "cluster", "yield", "node-3", *confirmed)
    assert healthy.returncode == 9 and "so it cannot yield" in healthy.stderr
    given_up = at("node-3", "cluster", "yield", "node-1", *confirmed)
    assert given_up.returncode == 0 and "quarantine" in given_up.stdout, given_up.stderr
    cluster.wait_ready()
    assert jobs(cluster, "node-3") == ["after", "kept", "majority"]
    # There is no prompt, because the node has rejoined.
    own = at("node-1", "cluster", "yield", "node-3")
    assert own.returncode == 9 and "nothing to yield to" in own.stderr
    (left,) = (cluster.nodes["node-3"].data_dir / "quarantine").iterdir()
    assert left.name.startswith("2-")
