"""Two operators force a bootstrap of one node at the same time, with different archives."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

from heroctl_cli.local.cluster import LocalCluster
from tests.harness.cli.subprocesses import WAIT_S, heroctl, make_environment
from tests.harness.forked import ForkedCluster

CLUSTER = "local"


def jobs(cluster: LocalCluster, name: str) -> set[str]:
    """Return the job names from a linearizable read through one node."""
    with cluster.nodes[name].client() as client:
        return {job["name"] for job in client.get("/v1/jobs").body["items"]}


def test_one_concurrent_forced_bootstrap_wins_and_other_is_refused(tmp_path: Path) -> None:
    with ForkedCluster(tmp_path / "cluster", name=CLUSTER) as cluster:
        cluster.start()
        cluster.wait_ready()
        config = str(cluster.nodes["node-1"].config_file)
        states = {}
        for name in ("a", "b"):
            with cluster.nodes["node-1"].client() as client:
                client.request("PUT", f"/v1/jobs/{name}", body={"spec": {}})
                if name == "b":
                    client.request("DELETE", "/v1/jobs/a")
            saved = heroctl("snapshot", "save", tmp_path / name, HEROCTL_CONFIG=config)
            assert saved.returncode == 0, saved.stderr
            states[name] = jobs(cluster, "node-1")
        cluster.kill("node-2", "node-3")
        cluster.wait(lambda: cluster.status("node-1")["mode"] == "READ_ONLY", "READ_ONLY")
        yes = ("--force-bootstrap", "--yes", "--confirm-cluster", CLUSTER)
        operators = {
            name: subprocess.Popen(
                [sys.executable, "-m", "heroctl_cli", "snapshot", "restore", tmp_path / name, *yes],
                env=make_environment(HEROCTL_CONFIG=config),
                stdout=subprocess.DEVNULL,
                stderr=subprocess.PIPE,
                text=True,
            )
            for name in states
        }
        result = {
            name: process.communicate(timeout=WAIT_S)[1] for name, process in operators.items()
        }
        codes = {process.returncode: name for name, process in operators.items()}
        done = codes.pop(0)
        output = codes.popitem()
        assert output[0] in (9, 13), result
        arguments = {
            9: "this node has a quorum",
            13: "another restore into this node is in progress",
        }
        assert arguments[output[0]] in result[output[1]]
        cluster.start("node-2", "node-3")
        cluster.wait_for_all_voters()
        for name in cluster.nodes:
            assert jobs(cluster, name) == states[done]
            assert cluster.status(name)["generation"] == 2
