"""Snapshots of other releases, restored and served by a real node of this one."""

from __future__ import annotations

import json
from pathlib import Path
from urllib.parse import quote

import pytest

from tests.harness.cli.subprocesses import heroctl
from tests.harness.forked import ForkedCluster
from tests.harness.paths import VECTORS

RELEASES = VECTORS / "releases"
CLUSTER = "heroctl"


@pytest.mark.parametrize("release", sorted(path.stem for path in RELEASES.glob("*.json")))
def test_node_serves_snapshot_of_another_release(tmp_path: Path, release: str) -> None:
    archive = RELEASES / f"{release}.tar.gz"
    output = json.loads(archive.with_name(f"{release}.json").read_text(encoding="utf-8"))
    with ForkedCluster(tmp_path / "cluster", size=1, name=CLUSTER) as cluster:
        cluster.key_file.write_text(output["backup_key"])
        (node,) = cluster.nodes.values()
        config = str(node.config_file)
        arguments = ("--paused", "--yes", "--confirm-cluster", CLUSTER)
        done = heroctl("snapshot", "restore", archive, *arguments, HEROCTL_CONFIG=config)
        assert done.returncode == 0, done.stderr
        assert "included: 3 jobs, 2 secrets, 2 acl rules, 1 nodes" in done.stdout
        cluster.start()
        cluster.wait_ready()
        diff = heroctl("snapshot", "diff", archive, "live", "-o", "json", HEROCTL_CONFIG=config)
        assert set(json.loads(diff.stdout)["counts"]) <= {"metrics"}, diff.stdout
        with node.client() as client:
            for name, value in output["secrets"].items():
                assert client.get(f"/v1/secrets/{quote(name, safe='')}").body["value"] == value
            client.request("PUT", "/v1/jobs/new", body={"spec": {}})
