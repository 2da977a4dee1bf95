"""The main paths through real nodes. `scripts/test` ends with these tests and runs them alone."""

from __future__ import annotations

import json
import os
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from heroctl_cli.local.cluster import LocalCluster, LocalNode
from heroctl_core import ControlPlane
from heroctl_core.crypto.keys import generate_key_file
from tests.harness.forked import ForkedCluster, run_command


@pytest.fixture
def backed_up(tmp_path: Path) -> Iterator[LocalCluster]:
    """Run one node whose job and secret are backed up to the directory `far`."""
    far = tmp_path / "far"
    far.mkdir()
    storage = {"type": "local", "name": "far", "path": str(far)}
    backup = {"enabled": True, "schedule": "0 0 29 2 *", "storage": storage}
    with ForkedCluster(tmp_path / "cluster", size=1, blocks={"backup": backup}) as cluster:
        cluster.start(bootstrap=True)
        cluster.wait_ready()
        node = cluster.nodes["node-1"]
        cluster.wait(
            lambda: any(run["state"] == "done" for run in list_backup_runs(node)),
            "the new cluster has made its first backup",
        )
        with node.client() as client:
            client.jobs.put("web", {"image": "shop/web:1"})
            client.secrets.put("db", "hunter2")
        run_heroctl(node, "backup", "run")
        yield cluster


def run_heroctl(node: LocalNode, *arguments: object) -> str:
    """Run a command that must succeed on the machine of `node`, and return its output."""
    inherited = {name: value for name, value in os.environ.items() if "HEROCTL_" not in name}
    result = run_command(*arguments, env=inherited | {"HEROCTL_CONFIG": str(node.config_file)})
    assert result.returncode == 0, result.stderr
    return result.stdout


def list_jobs(node: LocalNode) -> list[str]:
    with node.client(timeout_s=120) as client:
        return [job.name for job in client.jobs.list()]


def list_backup_runs(node: LocalNode) -> list[dict[str, Any]]:
    with node.client() as client:
        return list(client.get("/v1/backup/runs").body["items"])


def test_write_reaches_every_node(tmp_path: Path) -> None:
    (tmp_path / "web.yaml").write_text("{name: web, spec: {image: shop/web:1}}")
    with LocalCluster(tmp_path / "cluster", tls=True) as cluster:
        cluster.start()
        cluster.wait_for_all_voters()
        run_heroctl(cluster.nodes["node-1"], "job", "put", "-f", tmp_path / "web.yaml")
        assert [list_jobs(node) for node in cluster.nodes.values()] == [["web"]] * 3
        assert set(cluster.stop().values()) == {0}


def test_failover_keeps_acknowledged_writes_and_accepts_new_ones(tmp_path: Path) -> None:
    with ForkedCluster(tmp_path / "cluster") as cluster:
        cluster.start()
        cluster.wait_for_all_voters()
        former_leader = cluster.nodes[cluster.wait_leader()]
        with former_leader.client() as client:
            client.jobs.put("before", {})
        cluster.kill(former_leader.name)
        leader = cluster.nodes[cluster.wait_leader()]
        cluster.wait_ready(leader.name)
        with leader.client() as client:
            client.jobs.put("after", {})
        cluster.start(former_leader.name)
        cluster.wait_ready()
        assert list_jobs(former_leader) == ["after", "before"]


def test_backup_is_stored_at_its_destination(backed_up: LocalCluster, tmp_path: Path) -> None:
    node = backed_up.nodes["node-1"]
    (run,) = (run for run in list_backup_runs(node) if run["by_hand"])
    archive = tmp_path / "far" / run["archive"]
    run_heroctl(node, "snapshot", "verify", archive)
    manifest = json.loads(run_heroctl(node, "snapshot", "inspect", archive, "-o", "json"))
    sections = manifest["sections"]
    assert (sections["jobs"], sections["secrets"]) == (1, 1)


def test_lost_disk_is_restored_from_the_destination(backed_up: LocalCluster) -> None:
    node = backed_up.nodes["node-1"]
    backed_up.kill()
    backed_up.destroy(node.name)
    run_heroctl(node, "snapshot", "restore", "--latest", "--yes", "--confirm-cluster", "local")
    backed_up.start()
    backed_up.wait_ready()
    assert list_jobs(node) == ["web"]
    assert "hunter2" in run_heroctl(node, "secret", "get", "db")


def test_embedded_node_restores_a_snapshot_and_keeps_it_after_a_restart(tmp_path: Path) -> None:
    key_file = tmp_path / "backup.key"
    archive = tmp_path / "snapshot.tar.gz"
    generate_key_file(key_file)
    with ControlPlane.open(data_dir=tmp_path / "data", key_file=key_file) as plane:
        plane.jobs.put("kept", {})
        plane.snapshot.save(archive)
        plane.jobs.put("dropped", {})
        plane.snapshot.restore(archive, confirm_cluster=plane.config.cluster.name)
    with ControlPlane.open(data_dir=tmp_path / "data", key_file=key_file) as plane:
        assert [job.name for job in plane.jobs.list()] == ["kept"]
        assert plane.status().is_ready
