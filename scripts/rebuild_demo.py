"""Demonstrate recovery from site loss, with only a bucket and the backup key left.

Three real nodes back up continuously to a real S3 server over TLS. All their data is deleted while
clients are writing. Three new machines with different names and addresses then follow the steps in
docs/how-to/runbooks.md.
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
from demo import last_writes, state
from demo.last_writes import LastWrites
from demo.screen import (
    DemoFailed,
    Stopwatch,
    print_command,
    print_heading,
    run,
    run_to_exit_code,
    say,
)
from demo.state import CatalogState

from benchmarks.filled import CLUSTER, fill_directories
from heroctl_cli.cluster.local_cluster import LocalCluster
from heroctl_core.errors import HeroctlError
from tests.harness.s3_server import S3Server, s3_server
from tests.harness.write_record import EVERY_S, PREFIX

CATALOGUE: Final = Path(__file__).resolve().parents[1] / "examples" / "catalogue"
HEROCTL: Final = Path(sys.executable).with_name("heroctl")
SECRETS: Final = 100


class RebuildDemo:
    """The steps of the demo. The old site, key vault and new site are in `directory`."""

    def __init__(self, directory: Path, bucket: S3Server) -> None:
        self.datacenter, self.elsewhere = directory / "datacenter", directory / "elsewhere"
        self.vault = directory / "vault.key"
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

    def run(self, jobs: int) -> None:
        """Run every step, and raise DemoFailed as soon as one goes wrong."""
        self.fill(jobs)
        before, written = self.back_up_and_write()
        print_heading("Site loss: every node, disk and server.yaml is destroyed")
        print_command(f"rm -rf {self.datacenter}")
        shutil.rmtree(self.datacenter)
        self.elsewhere.mkdir(mode=0o700)
        shutil.copy(self.vault, self.elsewhere / "backup.key")
        with LocalCluster(
            self.elsewhere, name=CLUSTER, node_prefix="new", tls=True, blocks=self.backup
        ) as cluster:
            self.rebuild(cluster)
            print_heading("Check for lost data")
            written.report_loss(cluster)
            state.compare(cluster, before, ignored_prefix=PREFIX)
            self.resume_backups(cluster)
        print_heading("Timings")
        self.watch.print_table()

    def fill(self, jobs: int) -> None:
        """Create a cluster with `jobs` jobs and the example catalog, without backups."""
        print_heading("Start three nodes, and keep a copy of the backup key in a vault")
        with LocalCluster(self.datacenter, name=CLUSTER, tls=True) as cluster:
            shutil.copy(cluster.key_file, self.vault)
            nodes = cluster.nodes.values()
            fill_directories(
                {node.name: node.data_dir for node in nodes},
                {node.name: node.raft for node in nodes},
                cluster.key_file,
                jobs,
                SECRETS,
            )
            cluster.start()
            cluster.wait_for_all_voters()
            run_heroctl(cluster, "apply", "-f", CATALOGUE, last_line_only=True)

    def back_up_and_write(self) -> tuple[CatalogState, LastWrites]:
        """Enable backups, then return the backed-up state and the writes that follow it."""
        print_heading("Enable backups; the first one starts immediately")
        with LocalCluster(self.datacenter, name=CLUSTER, tls=True, blocks=self.backup) as cluster:
            cluster.start()
            cluster.wait_for_all_voters()
            with cluster.nodes["node-1"].client() as client:
                before = state.capture(client)
                say(f"the cluster contains {state.format_counts(before)}")
                wait_for_backup(cluster)
            run_heroctl(cluster, "snapshot", "list", "--dest", "far")
            return before, last_writes.write_until_killed(cluster)

    def rebuild(self, cluster: LocalCluster) -> None:
        """Follow the runbook on machines that have only heroctl, server.yaml and the key."""
        print_heading("Restore on one new machine, and let the others join")
        first, *others = cluster.nodes
        with self.watch.time_step("total time until three nodes are running"):
            with self.watch.time_step("total time until the first acknowledged write"):
                self.restore(cluster)
                with self.watch.time_step("start the node: load, election, write"):
                    cluster.start(first)
                    cluster.wait_ready(first)
                    with cluster.nodes[first].client() as client:
                        client.request("PUT", "/v1/jobs/first", body={"spec": {}})
            cluster.start(*others)
            cluster.wait_for_all_voters()
        with cluster.nodes[first].client() as client:
            client.request("DELETE", "/v1/jobs/first")

    def restore(self, cluster: LocalCluster) -> None:
        """Run the restore command, and time its two phases."""
        arguments = [
            "snapshot",
            "restore",
            "--latest",
            "--verbose",
            "--yes",
            "--confirm-cluster",
            CLUSTER,
        ]
        print_command(f"heroctl {' '.join(arguments)}")
        with subprocess.Popen(
            [HEROCTL, *arguments],
            env=build_environment(cluster),
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
        ) as process:
            assert process.stdout is not None
            with self.watch.time_step("find and download the newest archive"):
                say(process.stdout.readline().rstrip())
            with self.watch.time_step("verify it and write the new state"):
                say(process.stdout.read().rstrip().replace("\n", "\n  "))
        if process.returncode:
            raise DemoFailed(f"the restore failed with exit code {process.returncode}")

    def resume_backups(self, cluster: LocalCluster) -> None:
        """Confirm that the old nodes are gone, and wait for the new cluster's backup."""
        print_heading("Confirm that the old machines are gone, so that backups resume")
        run_heroctl(cluster, "cluster", "resume", "--others-destroyed")
        wait_for_backup(cluster)
        run_heroctl(cluster, "snapshot", "list", "--dest", "far")


def build_environment(cluster: LocalCluster) -> dict[str, str]:
    """Return the environment of an operator on the cluster's first machine."""
    node = next(iter(cluster.nodes.values()))
    return {**os.environ, "HEROCTL_CONFIG": str(node.config_file)}


def run_heroctl(
    cluster: LocalCluster, *arguments: str | Path, last_line_only: bool = False
) -> None:
    """Run a heroctl command on the first machine, and print it with its output."""
    run(HEROCTL, arguments, build_environment(cluster), last_line_only=last_line_only)


def wait_for_backup(cluster: LocalCluster) -> None:
    """Wait until a scheduled backup is in the bucket and has been verified."""
    with next(iter(cluster.nodes.values())).client() as client:

        def is_stored() -> bool:
            runs = client.get("/v1/backup/runs").body["items"]
            return any(run["copies"].get("far", {}).get("state") == "ok" for run in runs)

        cluster.wait(is_stored, "a backup is in the bucket")


def run_demo(jobs: int) -> None:
    """Run the demo in a temporary directory."""
    with tempfile.TemporaryDirectory(prefix="heroctl-rebuild-") as name:
        directory = Path(name)
        (directory / "provider").mkdir()
        with s3_server(directory / "provider") as bucket:
            try:
                RebuildDemo(directory, bucket).run(jobs)
            except HeroctlError as error:
                raise DemoFailed(str(error)) from error


def main() -> int:
    """Return 0 if all data was restored, 1 on failure, or 130 after Ctrl-C."""
    parser = argparse.ArgumentParser(prog="scripts/rebuild", description="Rebuild a cluster.")
    parser.add_argument(
        "--jobs", type=int, default=1000, help="number of jobs besides the examples"
    )
    arguments = parser.parse_args()
    return run_to_exit_code(lambda: run_demo(arguments.jobs))


if __name__ == "__main__":
    sys.exit(main())
