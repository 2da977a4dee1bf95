"""Restores through a server with a full disk are refused, and succeed once there is space."""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from heroctl_cli.local.cluster import LocalCluster, LocalNode
from tests.harness.cli.node_commands import heroctl
from tests.harness.injectors.small_disk import SmallDisk

pytestmark = pytest.mark.system

CLUSTER = "local"
MIB = 1024 * 1024
PAD_BYTES = 85_000  # The padding is random hex, so the archive is half the size that the log needs.


@contextmanager
def run_with_archive(
    tmp_path: Path, size: int, jobs: int
) -> Iterator[tuple[LocalCluster, SmallDisk, Path]]:
    """Yield a cluster, its first node's small disk, and an archive that lacks job new-1."""
    archive = tmp_path / "snap.tar.gz"
    with LocalCluster(tmp_path / "cluster", size=size, name=CLUSTER) as cluster:
        node = cluster.nodes["node-1"]
        disk = SmallDisk(node.data_dir, 160)
        disk.mount()
        try:
            cluster.start(bootstrap=size == 1)
            cluster.wait_ready()
            with node.client() as client:
                for number in range(jobs):
                    spec = {"pad": os.urandom(PAD_BYTES).hex()}
                    client.request("PUT", f"/v1/jobs/saved-{number}", body={"spec": spec})
            assert heroctl(node, "snapshot", "save", archive).returncode == 0
            put(node, "new-1")
            yield cluster, disk, archive
        finally:
            cluster.close()
            disk.unmount()


def put(node: LocalNode, name: str) -> None:
    with node.client() as client:
        client.request("PUT", f"/v1/jobs/{name}", body={"spec": {}})


def list_newer_jobs(node: LocalNode) -> list[str]:
    """Return the jobs that the archive lacks, from a stale read."""
    with node.client() as client:
        requested = {"consistency": "stale", "prefix": "new-"}
        return [job["name"] for job in client.get("/v1/jobs", requested).body["items"]]


def restore(node: LocalNode, archive: Path, kind: str) -> tuple[int, str]:
    """Run a restore, and return its exit code and stderr."""
    arguments = ("snapshot", "restore", archive, kind, "--yes", "--confirm-cluster", CLUSTER)
    done = heroctl(node, *arguments)
    return done.returncode, done.stderr


def test_online_restore_on_full_disk_changes_nothing(tmp_path: Path) -> None:
    """The disk first lacks space for the archive, and then for the rows in the log."""
    with run_with_archive(tmp_path, size=1, jobs=110) as (cluster, disk, archive):
        node = cluster.nodes["node-1"]
        disk.fill()
        code, result = restore(node, archive, "--online")
        assert code == 1 and "no space left" in result and "free some space" in result
        put(node, "new-2")
        disk.free()
        disk.fill(leave_bytes=archive.stat().st_size + MIB)
        code, result = restore(node, archive, "--online")
        assert code == 4 and "before anything was changed: no space for the log" in result
        assert "no space" in str(cluster.status("node-1")["warnings"])
        disk.free()
        cluster.wait_ready()
        put(node, "new-3")
        assert list_newer_jobs(node) == ["new-1", "new-2", "new-3"]
        assert restore(node, archive, "--online")[0] == 0
        assert list_newer_jobs(node) == []


def lose_quorum(cluster: LocalCluster) -> None:
    cluster.kill("node-2", "node-3")
    cluster.wait(lambda: cluster.status("node-1")["mode"] == "READ_ONLY", "READ_ONLY")


def test_forced_bootstrap_on_full_disk_keeps_old_generation(tmp_path: Path) -> None:
    with run_with_archive(tmp_path, size=3, jobs=5) as (cluster, disk, archive):
        node = cluster.nodes["node-1"]
        lose_quorum(cluster)
        only_archive = archive.stat().st_size + MIB
        for but, hint in ((0, "free some space"), (only_archive, "free up space")):
            disk.fill(leave_bytes=but)
            code, result = restore(node, archive, "--force-bootstrap")
            assert code == 1 and "no space left" in result and hint in result
            assert list_newer_jobs(node) == ["new-1"]
            disk.free()
        cluster.start("node-2", "node-3")
        cluster.wait_ready()
        put(node, "new-2")
        assert cluster.status("node-1")["generation"] == 1
        lose_quorum(cluster)
        assert restore(node, archive, "--force-bootstrap")[0] == 0
        assert list_newer_jobs(node) == []
        assert cluster.status("node-1")["generation"] == 2
