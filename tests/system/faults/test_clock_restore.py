"""A restore and the start after it while a clock is wrong by a year."""

from __future__ import annotations

from pathlib import Path

import pytest

from heroctl_cli.local.cluster import LocalCluster
from heroctl_core import Client
from tests.harness.cli.node_commands import heroctl
from tests.harness.injectors.skewed_clock import SkewedClocks

pytestmark = pytest.mark.system

YEAR_S = 365 * 86_400.0
CLUSTER = "local"


def put(cluster: LocalCluster, node: str, job: str) -> str:
    """Write a job and return its name."""
    with cluster.nodes[node].client() as client:
        client.request("PUT", f"/v1/jobs/{job}", body={"spec": {}})
    return job


def jobs(cluster: LocalCluster, node: str) -> set[str]:
    """Return the job names from a linearizable read through one node."""
    with cluster.nodes[node].client() as client:
        return {job["name"] for job in client.get("/v1/jobs").body["items"]}


@pytest.mark.parametrize("off_s", [YEAR_S, -YEAR_S], ids=["ahead", "behind"])
def test_restore_with_wrong_clock_keeps_all_data(tmp_path: Path, off_s: float) -> None:
    """Saved and new data survive the wrong clock, its correction and a restart."""
    with LocalCluster(tmp_path / "cluster", name=CLUSTER) as cluster:
        clocks = SkewedClocks(tmp_path / "clocks", cluster.nodes)
        for name, node in cluster.nodes.items():
            node.env |= clocks.env(name)
        first, *others = cluster.nodes
        cluster.start()
        cluster.wait_ready()
        kept = {put(cluster, name, f"saved-{name}") for name in cluster.nodes}
        token = cluster.make_token().read_text().strip()
        saved = heroctl(cluster.nodes[first], "snapshot", "save", tmp_path / "snap.tar.gz")
        assert saved.returncode == 0, saved.stderr
        put(cluster, first, "later")
        cluster.stop()
        clocks.set(first, off_s)
        arguments = ("snapshot", "restore", tmp_path / "snap.tar.gz", "--yes")
        done = heroctl(cluster.nodes[first], *arguments, "--confirm-cluster", CLUSTER)
        assert done.returncode == 0, done.stderr
        cluster.start(first)
        cluster.wait_ready(first)
        kept.add(put(cluster, first, "alone"))
        cluster.start(*others)
        cluster.wait_for_all_voters()
        kept |= {put(cluster, name, f"wrong-{name}") for name in cluster.nodes}
        clocks.set(first, 0.0)
        kept |= {put(cluster, name, f"right-{name}") for name in cluster.nodes}
        cluster.stop(first)
        cluster.start(first)
        cluster.wait_for_all_voters()
        kept |= {put(cluster, name, f"again-{name}") for name in cluster.nodes}
        for name, node in cluster.nodes.items():
            assert jobs(cluster, name) == kept
            with Client(f"http://{node.api}", token=token, fail_fast=True) as client:
                assert client.get("/v1/jobs/alone").body["name"] == "alone"
