"""The runbook for a rolled-back machine image, and the snapshot that follows a restore."""

from __future__ import annotations

import os
import shlex
import shutil
from pathlib import Path

import pytest

from tests.harness.forked import ForkedCluster, run_command
from tests.harness.sites.three_nodes import copy_folder

YES = "--yes --confirm-cluster local"


class ImagedCluster(ForkedCluster):
    """A cluster that backs up to the directory `far`, and whose disks can be rolled back."""

    def __init__(self, directory: Path, size: int) -> None:
        self.far = directory / "far"
        self.far.mkdir()
        storage = {"type": "local", "name": "far", "path": str(self.far)}
        backup = {"enabled": True, "schedule": "0 0 29 2 *", "storage": storage}
        super().__init__(directory / "c", size=size, blocks={"backup": backup})

    def begin(self) -> None:
        self.start(bootstrap=len(self.nodes) == 1)
        self.wait_for_all_voters()
        self.wait(self.list_snapshots, "the first snapshot is stored")

    def list_snapshots(self) -> set[Path]:
        return set(self.far.glob("*.tar.gz"))

    def run(self, command: str, name: str = "node-1") -> str:
        env = os.environ | {"HEROCTL_CONFIG": str(self.nodes[name].config_file)}
        result = run_command(*shlex.split(command)[1:], env=env, cwd=self.directory)
        assert result.returncode == 0, result.stderr
        return result.stdout

    def put(self, job: str) -> None:
        with self.nodes["node-1"].client() as client:
            client.jobs.put(job, {})

    def save_images(self, *names: str) -> None:
        self.stop(*names)
        for node in self._select_nodes(names):
            copy_folder(node.data_dir, node.data_dir.with_suffix(".image"))
        self.start()
        self.wait_for_all_voters()

    def roll_back(self, *names: str) -> None:
        self.kill(*names)
        for node in self._select_nodes(names):
            shutil.rmtree(node.data_dir)
            node.data_dir.with_suffix(".image").rename(node.data_dir)

    def list_collision_commands(self) -> list[str]:
        alerts = self.status("node-1")["alerts"]
        return next((alert["commands"] for alert in alerts if alert["name"] == "changes_wrong"), [])

    def check_recovered(self) -> None:
        self.wait_for_all_voters()
        self.run("heroctl job get important")
        self.run("heroctl backup run")
        self.wait(lambda: not self.list_collision_commands(), "the alert ends")


def test_single_node_restores_its_lost_writes_and_keeps_its_new_ones(tmp_path: Path) -> None:
    with ImagedCluster(tmp_path, 1) as cluster:
        cluster.begin()
        cluster.save_images()
        cluster.put("important")
        cluster.run("heroctl backup run")
        cluster.roll_back()
        cluster.start()
        restore, _ = cluster.wait(cluster.list_collision_commands, "the alert fires")
        cluster.put("web")
        cluster.run("heroctl snapshot save current.tar.gz")
        before = cluster.list_snapshots()
        cluster.run(f"{restore} {YES}")
        cluster.wait(lambda: cluster.list_snapshots() - before, "a snapshot follows the restore")
        cluster.run("heroctl snapshot restore-object current.tar.gz job/web")
        cluster.run("heroctl job get web")
        cluster.check_recovered()


@pytest.mark.long
def test_one_member_catches_up_and_the_newest_of_all_members_is_rescued(tmp_path: Path) -> None:
    with ImagedCluster(tmp_path, 3) as cluster:
        cluster.begin()
        cluster.save_images("node-3")
        cluster.run("heroctl backup run")
        cluster.roll_back("node-3")
        cluster.start()
        cluster.wait_for_all_voters()
        cluster.run("heroctl cluster transfer-leader node-3")
        cluster.run("heroctl backup run")

        cluster.save_images("node-1", "node-2")
        cluster.put("important")
        cluster.run("heroctl backup run")
        cluster.run("heroctl job get important", "node-3")
        cluster.stop("node-3")
        cluster.roll_back("node-1", "node-2")
        cluster.start("node-1", "node-2")
        cluster.wait(cluster.list_collision_commands, "the alert fires")
        cluster.run("heroctl snapshot save rescue.tar.gz --include-uncommitted", "node-3")
        cluster.destroy("node-3")
        cluster.start()
        cluster.wait_for_all_voters()
        cluster.run(f"heroctl snapshot restore rescue.tar.gz --online {YES}", "node-3")
        cluster.check_recovered()
