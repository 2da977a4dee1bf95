"""The worst case before your eyes: the datacenter burned, a bucket and a key are left.

Three real nodes back themselves up to a real S3 server over TLS, each change within seconds. While
people write, all that they had is deleted, and three new machines with other names and addresses
follow the steps of docs/how-to/runbooks.md.
"""

from __future__ import annotations

import argparse
import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Any, Final

import yaml
from demo import last_writes, picture
from demo.last_writes import LastWrites
from demo.picture import Picture
from demo.screen import Stopwatch, StoryFailed, ended, run, say, title, typed

from benchmarks.filled import CLUSTER, fill_folders
from heroctl_cli.cluster.local_cluster import LocalCluster
from heroctl_core.errors import HeroctlError
from tests.harness.s3_server import S3Server, s3_server
from tests.harness.write_record import EVERY_S, PREFIX

CATALOGUE: Final = Path(__file__).resolve().parents[1] / "examples" / "catalogue"
HEROCTL: Final = Path(sys.executable).with_name("heroctl")
SECRETS: Final = 100


class Burned:
    """The story, chapter by chapter; in `folder` are the datacenter, the vault and new machines."""

    def __init__(self, folder: Path, bucket: S3Server) -> None:
        self.datacenter, self.elsewhere = folder / "datacenter", folder / "elsewhere"
        self.vault = folder / "vault.key"
        self.backup: dict[str, dict[str, Any]] = {
            "backup": {
                "enabled": True,
                "schedule": "0 3 * * *",
                "continuous": {"every_s": EVERY_S},
                "storage": yaml.safe_load(bucket.format_yaml_entry("far", "cluster-prod/"))
                | {"offsite": True},
            }
        }
        self.watch = Stopwatch()

    def tell(self, jobs: int) -> None:
        """Everything up to the next backup; StoryFailed as soon as something is not right."""
        self.fill(jobs)
        before, written = self.live()
        title("The datacenter burns: no node, no disk, no server.yaml is left")
        typed(f"rm -rf {self.datacenter}")
        shutil.rmtree(self.datacenter)
        self.elsewhere.mkdir(mode=0o700)
        shutil.copy(self.vault, self.elsewhere / "backup.key")
        with LocalCluster(
            self.elsewhere, name=CLUSTER, node_prefix="new", tls=True, blocks=self.backup
        ) as cluster:
            self.rebuild(cluster)
            title("What is missing?")
            written.tell(cluster)
            picture.compare(cluster, before, but=PREFIX)
            self.go_on(cluster)
        title("How long it took")
        self.watch.table()

    def fill(self, jobs: int) -> None:
        """A cluster with so many jobs and the example catalogue, not backed up yet."""
        title("Three nodes, and a copy of the backup key in a vault")
        with LocalCluster(self.datacenter, name=CLUSTER, tls=True) as cluster:
            shutil.copy(cluster.key_file, self.vault)
            nodes = cluster.nodes.values()
            fill_folders(
                {node.name: node.data_dir for node in nodes},
                {node.name: node.raft for node in nodes},
                cluster.key_file,
                jobs,
                SECRETS,
            )
            cluster.start()
            cluster.wait_for_all_voters()
            heroctl(cluster, "apply", "-f", CATALOGUE, last_line_only=True)

    def live(self) -> tuple[Picture, LastWrites]:
        """What was there at the time of the scheduled backup, and all that was written after it."""
        title("Backups are switched on, and the first one is due at once")
        with LocalCluster(self.datacenter, name=CLUSTER, tls=True, blocks=self.backup) as cluster:
            cluster.start()
            cluster.wait_for_all_voters()
            with cluster.nodes["node-1"].client() as client:
                before = picture.take(client)
                say(f"in it now: {picture.counts(before)}")
                wait_for_backup(cluster)
            heroctl(cluster, "snapshot", "list", "--dest", "far")
            return before, last_writes.write_until_the_end(cluster)

    def rebuild(self, cluster: LocalCluster) -> None:
        """The guide's steps, on machines that have heroctl, their server.yaml and the key."""
        title("New machines: restore on one of them, let the others join")
        first, *others = cluster.nodes
        with self.watch.step("from nothing to three nodes"):
            with self.watch.step("from nothing to the first acknowledged write"):
                self.restore(cluster)
                with self.watch.step("start the node: load, election, write"):
                    cluster.start(first)
                    cluster.wait_ready(first)
                    with cluster.nodes[first].client() as client:
                        client.request("PUT", "/v1/jobs/first", body={"spec": {}})
            cluster.start(*others)
            cluster.wait_for_all_voters()
        with cluster.nodes[first].client() as client:
            client.request("DELETE", "/v1/jobs/first")

    def restore(self, cluster: LocalCluster) -> None:
        """The one command, with the times of its two halves."""
        words = [
            "snapshot",
            "restore",
            "--latest",
            "--verbose",
            "--yes",
            "--confirm-cluster",
            CLUSTER,
        ]
        typed(f"heroctl {' '.join(words)}")
        with subprocess.Popen(
            [HEROCTL, *words],
            env=environment(cluster),
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
        ) as process:
            assert process.stdout is not None
            with self.watch.step("find the newest archive and fetch it"):
                say(process.stdout.readline().rstrip())
            with self.watch.step("verify it and write the new state"):
                say(process.stdout.read().rstrip().replace("\n", "\n  "))
        if process.returncode:
            raise StoryFailed(f"the restore ended with exit code {process.returncode}")

    def go_on(self, cluster: LocalCluster) -> None:
        """Nobody of the old cluster comes back, and the new one is backed up again."""
        title("Say that the old machines are gone; then backups go on")
        heroctl(cluster, "cluster", "resume", "--others-destroyed")
        wait_for_backup(cluster)
        heroctl(cluster, "snapshot", "list", "--dest", "far")


def environment(cluster: LocalCluster) -> dict[str, str]:
    """That of a person at the first machine of the cluster."""
    node = next(iter(cluster.nodes.values()))
    return {**os.environ, "HEROCTL_CONFIG": str(node.config_file)}


def heroctl(cluster: LocalCluster, *words: str | Path, last_line_only: bool = False) -> None:
    """Runs a command line there, before everybody's eyes."""
    run(HEROCTL, words, environment(cluster), last_line_only=last_line_only)


def wait_for_backup(cluster: LocalCluster) -> None:
    """Until a scheduled backup is in the bucket and was read back."""
    with next(iter(cluster.nodes.values())).client() as client:

        def is_stored() -> bool:
            runs = client.get("/v1/backup/runs").body["items"]
            return any(run["copies"].get("far", {}).get("state") == "ok" for run in runs)

        cluster.wait(is_stored, "a backup is in the bucket")


def tell(jobs: int) -> None:
    """The whole story in a folder that is deleted afterwards."""
    with tempfile.TemporaryDirectory(prefix="heroctl-rebuild-") as name:
        folder = Path(name)
        (folder / "provider").mkdir()
        with s3_server(folder / "provider") as bucket:
            try:
                Burned(folder, bucket).tell(jobs)
            except HeroctlError as error:
                raise StoryFailed(str(error)) from error


def main() -> int:
    """0 when everything came back as it was; 1 with a reason when not; 130 after Ctrl-C."""
    parser = argparse.ArgumentParser(prog="scripts/rebuild", description="rebuilds from a bucket")
    parser.add_argument("--jobs", type=int, default=1000, help="how many beside the examples")
    arguments = parser.parse_args()
    return ended(lambda: tell(arguments.jobs))


if __name__ == "__main__":
    sys.exit(main())
