"""A node whose disk was rolled back must not replace newer backups."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from pathlib import Path

from heroctl_core.errors import Busy
from tests.harness.forked import ForkedCluster
from tests.harness.sites.three_nodes import copy_folder


def test_rolled_back_disk_needs_accept_older_to_back_up(tmp_path: Path) -> None:
    """The node's own runs raise its revision past the good backup's, which must not count."""
    far = tmp_path / "far"
    far.mkdir()
    storage = {"type": "local", "name": "far", "path": str(far)}
    backup = {"enabled": True, "schedule": "0 0 29 2 *", "storage": storage}
    with ForkedCluster(tmp_path / "node", size=1, blocks={"backup": backup}) as cluster:
        node = cluster.nodes["node-1"]
        image = tmp_path / "image"

        def back_up(*words: str) -> subprocess.CompletedProcess[str]:
            """Run a backup, after the node's own backup has finished."""
            command = [sys.executable, "-m", "heroctl_cli", "backup", "run", *words]
            env = os.environ | {"HEROCTL_ADDR": f"unix:{node.socket}"}

            def done() -> subprocess.CompletedProcess[str] | None:
                ran = subprocess.run(command, capture_output=True, text=True, env=env, check=False)
                return None if ran.returncode == Busy.exit_code else ran

            return cluster.wait(done, "a backup ends")

        cluster.start(bootstrap=True)
        cluster.wait_ready()
        cluster.stop()
        copy_folder(node.data_dir, image)
        cluster.start()
        cluster.wait_ready()
        with node.client() as client:
            client.request("PUT", "/v1/jobs/important", body={"spec": {}})
        assert back_up().returncode == 0
        cluster.stop()
        shutil.rmtree(node.data_dir)
        image.rename(node.data_dir)
        cluster.start()
        cluster.wait_ready()
        for _ in range(3):
            done = back_up()
            assert done.returncode == 10, done.stdout
            assert "the cluster was rolled back" in done.stderr
        assert back_up("--accept-older").returncode == 0
        assert back_up().returncode == 0
