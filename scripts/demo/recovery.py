"""Demonstrate backup and recovery on three real nodes on this machine.

The demo has three scenarios. First, every node is killed and two of three disks are lost. Second, a
snapshot is restored with all disks intact. Third, everything is destroyed during writes, and
continuous backup recovers all but the last seconds. A web service that the cluster has deployed
answers requests throughout, and is never restarted.
"""

from __future__ import annotations

import argparse
import fcntl
import shutil
import signal
import subprocess
import sys
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import IO

from heroctl_cli.local.cluster import LocalCluster, LocalNode
from heroctl_core.base.formatting import shell_quote
from heroctl_core.errors import HeroctlError
from tests.harness.stress.write_record import PREFIX

from . import last_writes, service, state
from .clients import connect
from .screen import (
    DemoFailed,
    Stopwatch,
    print_command,
    print_heading,
    run,
    run_to_exit_code,
    say,
    shorten_path,
)
from .state import CatalogState, compare

ROOT = Path(__file__).resolve().parents[2]
CATALOGUE = ROOT / "examples" / "catalogue"
SAMPLE_METRICS = Path(__file__).with_name("sample_metrics.py")
HEROCTL = Path(sys.executable).with_name("heroctl")
CLUSTER = "marigold"
EVERY_S = 5  # The interval of continuous backup.
CONFIRMED = ("--yes", "--confirm-cluster", CLUSTER)  # Skip the confirmation prompt.


class RecoveryDemo:
    """The steps of the demo, run on the nodes of `cluster`."""

    def __init__(self, cluster: LocalCluster, web: service.WebService) -> None:
        self.cluster = cluster
        self.web = web
        self.archive = cluster.directory / "backups" / "snap.tar.gz"
        self.watch = Stopwatch()

    def run(self) -> None:
        """Run every step, and raise DemoFailed as soon as one goes wrong."""
        self.start()
        self.fill()
        with connect(self.cluster.nodes["node-1"]) as client:
            before = state.capture(client)
        say(f"the cluster contains {state.format_counts(before)}")
        self.save()
        self.deploy_service()
        self.lose_two_disks()
        self.restore_on_survivor()
        self.compare(before)
        self.make_bad_changes(before)
        self.restore_with_disks_intact()
        self.compare(before)
        self.adopt_service()
        self.back_up_continuously()
        self.lose_everything(before)
        self.resume_service()
        print_heading("Timings")
        self.watch.print_table()

    def start(self) -> None:
        """Start three nodes and wait until they form a cluster."""
        print_heading("Start three nodes with empty data directories")
        with self.watch.time_step("form a three-node cluster"):
            self.start_nodes("node-1", "node-2", "node-3")
            self.cluster.wait_for_all_voters()

    def fill(self) -> None:
        """Load the example catalog and seven days of metrics through the CLI."""
        print_heading("Load the example catalog of a small tea shop")
        self.select_node("node-1")
        with self.watch.time_step("load the catalog and seven days of metrics"):
            self.run_heroctl("apply", "-f", CATALOGUE)
            # End at the next full hour, so that no sample expires during the demo.
            end = datetime.now(UTC).replace(minute=0, second=0) + timedelta(hours=1)
            make = [sys.executable, str(SAMPLE_METRICS), "--end", f"{end:%Y-%m-%dT%H:%M:%SZ}"]
            history = subprocess.check_output(make, text=True)
            generator = f"python {shorten_path(SAMPLE_METRICS)} --end {make[-1]}"
            shown = f"{generator} | heroctl metrics put -f - | tail -n 1"
            put = ("metrics", "put", "-f", "-")
            self.run_heroctl(*put, stdin=history, shown=shown, last_line_only=True)

    def save(self) -> None:
        """Save a snapshot of the whole state."""
        print_heading("Save a snapshot")
        self.archive.parent.mkdir()
        with self.watch.time_step("snapshot save"):
            self.run_heroctl("snapshot", "save", self.archive)

    def deploy_service(self) -> None:
        """Run a web service on two agents, and send requests to it from now on."""
        print_heading("Deploy a web service, which the snapshot does not have")
        with self.watch.time_step("start two agents and deploy a web service"):
            self.web.enroll_machines()
            self.web.start_agents()
            self.run_heroctl("job", "put", "-f", self.web.write_job_file())
            self.run_heroctl("job", "wait", service.JOB, "--timeout", "120")
        say("from now on, each replica gets ten requests a second and answers with its process id")
        self.traffic = self.web.start_traffic()

    def lose_two_disks(self) -> None:
        """Kill every node and delete two of the three data directories."""
        print_heading("Scenario 1: every node crashes and two disks are lost")
        for node in self.cluster.nodes.values():
            print_command(f"kill -KILL {get_pid(node)}")
        self.cluster.kill()
        lost = [self.cluster.nodes[name] for name in ("node-1", "node-2")]
        print_command(f"rm -rf {' '.join(shorten_path(node.data_dir) for node in lost)}")
        for node in lost:
            self.cluster.destroy(node.name)

    def restore_on_survivor(self) -> None:
        """Restore the snapshot on the third node, and let the other two join it."""
        print_heading("Restore the snapshot on the surviving node")
        self.select_node("node-3")
        restore = ("snapshot", "restore", self.archive, "--force-bootstrap")
        say("the two lost members can never rejoin, and the command says so:")
        with self.watch.time_step("disk loss: restore"):
            self.run_heroctl(*restore, "--others-destroyed", *CONFIRMED)
        self.start_restored_cluster("disk loss", first="node-3", others=("node-1", "node-2"))

    def make_bad_changes(self, before: CatalogState) -> None:
        """Delete one row and change another, for the next restore to undo."""
        print_heading("Scenario 2: an ordinary restore, with all disks intact")
        self.select_node("node-1")
        say("an operator makes two mistakes after the snapshot:")
        self.run_heroctl("job", "delete", "pay-settlement", "--yes")
        document = "{kind: node, name: node-4, address: 10.66.6.6}"
        shown = f"echo '{document}' | heroctl node put -f -"
        self.run_heroctl("node", "put", "-f", "-", stdin=document, shown=shown)
        with connect(self.cluster.nodes["node-1"]) as client:
            broken = state.list_differences(before, state.capture(client))
        if broken != ["changed: nodes node-4", "missing: jobs pay-settlement"]:
            raise DemoFailed(f"expected two broken rows, found: {broken}")

    def restore_with_disks_intact(self) -> None:
        """Stop all nodes, restore on one, start it, then start the others."""
        say("stop all nodes, restore on one, start it, then start the others:")
        say("(with systemd, stop each node with systemctl stop heroctl-server)")
        for node in self.cluster.nodes.values():
            print_command(f"kill {get_pid(node)}")
        self.cluster.stop()
        with self.watch.time_step("ordinary restore: restore"):
            self.run_heroctl("snapshot", "restore", self.archive, *CONFIRMED)
        self.start_restored_cluster("ordinary restore", first="node-1", others=("node-2", "node-3"))

    def start_restored_cluster(self, name: str, *, first: str, others: tuple[str, ...]) -> None:
        """Start the restored node, then the others, and time both stages."""
        with self.watch.time_step(f"{name}: start the restored node"):
            self.start_nodes(first)
            self.cluster.wait_ready(first)
        with self.watch.time_step(f"{name}: the other two nodes join as voters"):
            self.start_nodes(*others)
            self.cluster.wait_for_all_voters()
        self.cluster.wait(
            lambda: self.cluster.status(first)["fencing"] == "serving", "the restore is confirmed"
        )

    def compare(self, before: CatalogState) -> None:
        """Check that every node has exactly the rows of `before`."""
        print_heading("Verify the restored state")
        self.run_heroctl("status")
        compare(self.cluster, before)
        self.traffic.check()

    def start_nodes(self, *names: str) -> None:
        """Start the named nodes, and print the equivalent commands."""
        for name in names:
            print_command(
                f"heroctl server --config {shorten_path(self.cluster.nodes[name].config_file)} &"
            )
            self.cluster.start(name)

    def select_node(self, name: str) -> None:
        """Direct the following commands to the named node."""
        self.config_file = self.cluster.nodes[name].config_file
        print_command(f"export HEROCTL_CONFIG={shorten_path(self.config_file)}")

    def run_heroctl(
        self,
        *arguments: str | Path,
        stdin: str | None = None,
        shown: str | None = None,
        last_line_only: bool = False,
    ) -> None:
        """Run a heroctl command on the selected node, and print it with its output."""
        environment = {"HEROCTL_CONFIG": str(self.config_file)}
        run(
            HEROCTL, arguments, environment, stdin=stdin, shown=shown, last_line_only=last_line_only
        )

    def adopt_service(self) -> None:
        """Bring the running service back into the catalog, which the restores have set back."""
        print_heading("Adopt the web service, which runs although the restored catalog lacks it")
        self.web.enroll_machines()
        self.web.wait_for_reports()
        self.run_heroctl("job", "adopt", service.JOB, "--yes")

    def back_up_continuously(self) -> None:
        """Enable continuous backup, and wait for its first snapshot."""
        print_heading("Scenario 3: site loss with continuous backup")
        elsewhere = self.cluster.directory / "elsewhere"
        elsewhere.mkdir()
        backup = {
            "enabled": True,
            "continuous": {"every_s": EVERY_S},
            "storage": {
                "type": "local",
                "name": "elsewhere",
                "path": str(elsewhere),
                "offsite": True,
            },
        }
        say("in each server.yaml, under backup:")
        say(f"  continuous: {{every_s: {EVERY_S}}}")
        say(
            "  storage: {type: local, name: elsewhere, "
            f"path: {shorten_path(elsewhere)}, offsite: true}}"
        )
        for node in self.cluster.nodes.values():
            config = node.read_config()
            config["backup"] |= backup
            node.write_config(config)
            say(f"reload {node.name}, as systemctl reload heroctl-server does:")
            print_command(f"kill -HUP {get_pid(node)}")
            if node.process is not None:
                node.process.send_signal(signal.SIGHUP)

        self.cluster.wait(self._is_stored, "the first snapshot is stored elsewhere")

    def _is_stored(self) -> bool:
        with connect(self.cluster.nodes["node-1"]) as client:
            runs = client.get("/v1/backup/runs").body["items"]
        return any(run["copies"].get("elsewhere", {}).get("state") == "ok" for run in runs)

    def lose_everything(self, before: CatalogState) -> None:
        """Destroy all nodes during writes, then restore the latest recovery point."""
        print_heading("Destroy every node while clients are writing")
        written = last_writes.write_until_killed(self.cluster, EVERY_S)
        directories = [node.data_dir for node in self.cluster.nodes.values()]
        print_command(f"rm -rf {' '.join(map(shorten_path, directories))}")
        for name in self.cluster.nodes:
            self.cluster.destroy(name)
        with self.watch.time_step("site loss: restore"):
            self.run_heroctl("snapshot", "restore", "--latest", "--others-destroyed", *CONFIRMED)
        written.report_loss(self.cluster)
        self.start_restored_cluster("site loss", first="node-1", others=("node-2", "node-3"))
        compare(self.cluster, before, ignored_prefix=PREFIX, ignored_rows=service.ROWS)

    def resume_service(self) -> None:
        """Release the job, which is held because it came out of the backup."""
        print_heading("Release the web service, which is held since the restore")
        self.web.wait_for_reports()
        self.run_heroctl("job", "status", service.JOB)
        if not self.web.is_held():
            raise DemoFailed(f"job {service.JOB} is not held after the restore")
        self.run_heroctl("job", "resume", "--all")
        if self.web.is_held():
            raise DemoFailed(f"job {service.JOB} is still held")
        self.traffic.stop()
        self.traffic.check()
        say("no request failed and no process was restarted during the three restores")
        say("the scheduler takes over in two minutes, when the restored cluster grants locks again")

    def wait_for_interrupt(self) -> None:
        """Print commands to try, and wait for Ctrl-C."""
        print_heading("The nodes are still running. Try these commands in another terminal:")
        print_command(f"cd {shell_quote(Path.cwd())}")
        config = shell_quote(shorten_path(self.config_file))
        print_command(f"export PATH={shell_quote(HEROCTL.parent)}:$PATH HEROCTL_CONFIG={config}")
        print_command("heroctl status")
        print_command("heroctl job list")
        print_command(f"heroctl job wait {service.JOB}")
        for machine, port in self.traffic.ports.items():
            say(f"ask the web service on {machine} for its process id:")
            print_command(f"curl http://127.0.0.1:{port}")
        print_command("heroctl secret get shop-db-password")
        print_command(f"heroctl snapshot inspect {shell_quote(shorten_path(self.archive))}")
        print_command("heroctl backup status")
        say("kill one node, and see that writes still succeed:")
        print_command(f"kill -KILL {get_pid(self.cluster.nodes['node-2'])}")
        try:
            say("Press Ctrl-C here to stop the nodes, the agents and the web service.")
            signal.pause()
        except KeyboardInterrupt:
            say("stopping")


def get_pid(node: LocalNode) -> int | None:
    """Return the node's process id, or None if it was never started."""
    return node.process.pid if node.process is not None else None


PLAN = "cluster.json"  # This file marks a directory as left by an earlier demo.


def lock_directory(directory: Path) -> IO[str]:
    """Lock the directory against a second demo, and return the open lock file."""
    directory.parent.mkdir(parents=True, exist_ok=True)
    file = Path(f"{directory}.lock").open("w", encoding="utf-8")  # noqa: SIM115 – held by the caller
    try:
        fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError as error:
        file.close()
        raise DemoFailed(
            f"another scripts/run is using {shorten_path(directory)}; stop it or use --folder"
        ) from error
    return file


def run_demo(directory: Path, *, once: bool) -> None:
    """Run the demo in `directory`. Unless `once` is set, then wait for Ctrl-C."""
    with lock_directory(directory):
        if directory.exists() and any(directory.iterdir()) and not (directory / PLAN).is_file():
            raise DemoFailed(
                f"{shorten_path(directory)} has other files; choose an empty or new directory"
            )
        shutil.rmtree(directory, ignore_errors=True)
        with (
            LocalCluster(directory, name=CLUSTER, tls=True) as cluster,
            service.WebService(cluster) as web,
        ):
            demo = RecoveryDemo(cluster, web)
            try:
                demo.run()
            except HeroctlError as error:
                logs = "\n".join(f"{n}: {cluster.read_log_tail(n)}" for n in cluster.nodes)
                raise DemoFailed(f"{error}\n{logs}") from error
            if not once:
                demo.wait_for_interrupt()


def main() -> int:
    """Return 0 if all checks passed, 1 on failure, or 130 after Ctrl-C."""
    parser = argparse.ArgumentParser(prog="scripts/run", description=__doc__)
    parser.add_argument(
        "--once",
        action="store_true",
        help="exit after the demo instead of leaving the nodes running",
    )
    parser.add_argument(
        "--folder",
        type=Path,
        default=ROOT / ".run" / "main-job",
        help="the directory for the nodes' files; it is emptied first",
    )
    arguments = parser.parse_args()
    return run_to_exit_code(lambda: run_demo(arguments.folder.resolve(), once=arguments.once))


if __name__ == "__main__":
    sys.exit(main())
