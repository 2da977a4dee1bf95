"""Restores through a server whose disk is full: refused, told, and done when there is room."""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
from commands import heroctl

from heroctl_cli.cluster.local_cluster import LocalCluster, LocalNode
from tests.harness.small_disk import SmallDisk

pytestmark = pytest.mark.system

CLUSTER = "local"
MIB = 1024 * 1024
PAD_BYTES = (
    85_000  # random: an archive of all jobs has half as many bytes as the log needs for them
)


@contextmanager
def saved(tmp_path: Path, size: int, jobs: int) -> Iterator[tuple[LocalCluster, SmallDisk, Path]]:
    """Nodes, the small disk of the first, and an archive elsewhere; then came the job new-1."""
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


def newer(node: LocalNode) -> list[str]:
    """The jobs that the archive lacks, as this node has them, with a quorum or without."""
    with node.client() as client:
        asked = {"consistency": "stale", "prefix": "new-"}
        return [job["name"] for job in client.get("/v1/jobs", asked).body["items"]]


def restore(node: LocalNode, archive: Path, kind: str) -> tuple[int, str]:
    """Exit code and what it says to the operator."""
    words = ("snapshot", "restore", archive, kind, "--yes", "--confirm-cluster", CLUSTER)
    done = heroctl(node, *words)
    return done.returncode, done.stderr


def test_into_the_running_cluster(tmp_path: Path) -> None:
    """Without room for the archive the node goes on. Where its log finds none for the rows it waits
    for it, read-only, and then goes on. Nothing has changed, and the same command works."""
    with saved(tmp_path, size=1, jobs=110) as (cluster, disk, archive):
        node = cluster.nodes["node-1"]
        disk.fill()
        code, said = restore(node, archive, "--online")
        assert code == 1 and "no space left" in said and "free some space" in said
        put(node, "new-2")
        disk.free()
        disk.fill(leave_bytes=archive.stat().st_size + MIB)
        code, said = restore(node, archive, "--online")
        assert code == 4 and "before anything was changed: no space for the log" in said
        assert "no space" in str(cluster.status("node-1")["warnings"])
        disk.free()
        cluster.wait_ready()
        put(node, "new-3")
        assert newer(node) == ["new-1", "new-2", "new-3"]
        assert restore(node, archive, "--online")[0] == 0
        assert newer(node) == []


def lose_quorum(cluster: LocalCluster) -> None:
    cluster.kill("node-2", "node-3")
    cluster.wait(lambda: cluster.status("node-1")["mode"] == "READ_ONLY", "READ_ONLY")


def test_a_forced_bootstrap(tmp_path: Path) -> None:
    """The generation that it should replace goes on: it serves again when the other nodes are back.
    When they are lost once more and there is room, the same command works."""
    with saved(tmp_path, size=3, jobs=5) as (cluster, disk, archive):
        node = cluster.nodes["node-1"]
        lose_quorum(cluster)
        only_archive = archive.stat().st_size + MIB
        for but, hint in ((0, "free some space"), (only_archive, "free up space")):
            disk.fill(leave_bytes=but)
            code, said = restore(node, archive, "--force-bootstrap")
            assert code == 1 and "no space left" in said and hint in said
            assert newer(node) == ["new-1"]
            disk.free()
        cluster.start("node-2", "node-3")
        cluster.wait_ready()
        put(node, "new-2")
        assert cluster.status("node-1")["generation"] == 1
        lose_quorum(cluster)
        assert restore(node, archive, "--force-bootstrap")[0] == 0
        assert newer(node) == []
        assert cluster.status("node-1")["generation"] == 2
