"""The main job before your eyes: a cluster is filled, saved, destroyed and brought back.

Three real nodes on this machine, real files, real kills. First the worst day: every node is killed
and two of three disks are lost. Then an ordinary restore, with all disks intact. At last everything
is destroyed while people write, and continuous backup has all but the last seconds.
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

from demo import last_writes, picture
from demo.picture import Picture, compare
from demo.screen import Stopwatch, StoryFailed, ended, run, say, short, title, typed

from heroctl_cli.cluster.local_cluster import LocalCluster, LocalNode
from heroctl_core.errors import HeroctlError
from tests.harness.write_record import EVERY_S, PREFIX

ROOT = Path(__file__).resolve().parents[1]
CATALOGUE = ROOT / "examples" / "catalogue"
MAKE_METRICS = ROOT / "scripts" / "make_metrics.py"
HEROCTL = Path(sys.executable).with_name("heroctl")
CLUSTER = "marigold"
CONFIRMED = ("--yes", "--confirm-cluster", CLUSTER)  # on a terminal it would ask for the name


class MainJob:
    """The story, chapter by chapter, on the nodes of `cluster`."""

    def __init__(self, cluster: LocalCluster) -> None:
        self.cluster = cluster
        self.archive = cluster.directory / "backups" / "snap.tar.gz"
        self.watch = Stopwatch()

    def tell(self) -> None:
        """Everything up to the last comparison; StoryFailed as soon as something is not right."""
        self.start()
        self.fill()
        with self.cluster.nodes["node-1"].client() as client:
            before = picture.take(client)
        say(f"in it now: {picture.counts(before)}")
        self.save()
        self.lose_nearly_everything()
        self.restore_on_the_survivor()
        self.compare(before)
        self.break_something(before)
        self.restore_as_the_guide_says()
        self.compare(before)
        self.back_up_continuously()
        self.lose_everything(before)
        title("How long it took")
        self.watch.table()

    def start(self) -> None:
        """Three processes that find each other."""
        title("Three nodes, from empty folders")
        with self.watch.step("three nodes from nothing to a cluster"):
            self.up("node-1", "node-2", "node-3")
            self.cluster.wait_for_all_voters()

    def fill(self) -> None:
        """The example catalogue and seven days of metrics, through the command line."""
        title("A catalogue: what a small tea shop runs")
        self.use("node-1")
        with self.watch.step("fill: catalogue and seven days of metrics"):
            self.heroctl("apply", "-f", CATALOGUE)
            # To the end of this hour: the window of seven days must not move away under the story.
            end = datetime.now(UTC).replace(minute=0, second=0) + timedelta(hours=1)
            make = [sys.executable, str(MAKE_METRICS), "--end", f"{end:%Y-%m-%dT%H:%M:%SZ}"]
            history = subprocess.check_output(make, text=True)
            made = f"python {short(MAKE_METRICS)} --end {make[-1]}"
            shown = f"{made} | heroctl metrics put -f - | tail -n 1"
            put = ("metrics", "put", "-f", "-")
            self.heroctl(*put, stdin=history, shown=shown, last_line_only=True)

    def save(self) -> None:
        """One archive of everything."""
        title("Save")
        self.archive.parent.mkdir()
        with self.watch.step("snapshot save"):
            self.heroctl("snapshot", "save", self.archive)

    def lose_nearly_everything(self) -> None:
        """Every process is killed, two of three data folders are deleted."""
        title("The worst day: every node dies, two disks are gone")
        for node in self.cluster.nodes.values():
            typed(f"kill -KILL {pid(node)}  # {node.name}")
        self.cluster.kill()
        lost = [self.cluster.nodes[name] for name in ("node-1", "node-2")]
        typed(f"rm -rf {' '.join(short(node.data_dir) for node in lost)}")
        for node in lost:
            self.cluster.destroy(node.name)

    def restore_on_the_survivor(self) -> None:
        """The archive comes back on the third node, the other two join by themselves."""
        title("Bring it back: restore on the one that is left")
        self.use("node-3")
        restore = ("snapshot", "restore", self.archive, "--force-bootstrap")
        with self.watch.step("worst day: restore"):
            self.heroctl(*restore, *CONFIRMED)
        self.come_back("worst day", first="node-3", others=("node-1", "node-2"))
        say("the members on the two lost disks can never say that they left, so an operator does:")
        self.heroctl("cluster", "resume", "--others-destroyed")

    def break_something(self, before: Picture) -> None:
        """Life after the snapshot: one row is deleted, one changed. A restore takes both back."""
        title("Second act: an ordinary restore, all disks intact")
        self.use("node-1")
        say("after the snapshot somebody breaks something:")
        self.heroctl("job", "delete", "pay-settlement", "--yes")
        document = "{kind: node, name: node-4, address: 10.66.6.6}"
        shown = f"echo '{document}' | heroctl node put -f -"
        self.heroctl("node", "put", "-f", "-", stdin=document, shown=shown)
        with self.cluster.nodes["node-1"].client() as client:
            broken = picture.differences(before, picture.take(client))
        if broken != ["changed: nodes node-4", "missing: jobs pay-settlement"]:
            raise StoryFailed(f"expected two broken rows, found: {broken}")

    def restore_as_the_guide_says(self) -> None:
        """Stop all, restore on one, start it, start the others."""
        say("stop all, restore on one, start it, start the others:")
        for node in self.cluster.nodes.values():
            typed(f"kill {pid(node)}  # {node.name}: systemctl stop heroctl-server")
        self.cluster.stop()
        with self.watch.step("ordinary restore: restore"):
            self.heroctl("snapshot", "restore", self.archive, *CONFIRMED)
        self.come_back("ordinary restore", first="node-1", others=("node-2", "node-3"))

    def come_back(self, name: str, *, first: str, others: tuple[str, ...]) -> None:
        """Starts the restored node, then the others, and waits for each stage."""
        with self.watch.step(f"{name}: the restored node serves"):
            self.up(first)
            self.cluster.wait_ready(first)
        with self.watch.step(f"{name}: the other two joined, three voters"):
            self.up(*others)
            self.cluster.wait_for_all_voters()

    def compare(self, before: Picture) -> None:
        """Every row of every kind, on every node."""
        title("Is everything as it was?")
        self.heroctl("status")
        compare(self.cluster, before)

    def up(self, *names: str) -> None:
        """Starts nodes as a person would."""
        for name in names:
            typed(f"heroctl server --config {short(self.cluster.nodes[name].config_file)} &")
            self.cluster.start(name)

    def use(self, name: str) -> None:
        """Lets the next commands talk to this node."""
        self.config_file = self.cluster.nodes[name].config_file
        typed(f"export HEROCTL_CONFIG={short(self.config_file)}")

    def heroctl(
        self,
        *words: str | Path,
        stdin: str | None = None,
        shown: str | None = None,
        last_line_only: bool = False,
    ) -> None:
        """Runs the command line on the node in use, before everybody's eyes."""
        more = {"HEROCTL_CONFIG": str(self.config_file)}
        run(HEROCTL, words, more, stdin=stdin, shown=shown, last_line_only=last_line_only)

    def back_up_continuously(self) -> None:
        """What the nodes do by themselves once their configuration says so."""
        title("Third act: from now on every change is stored elsewhere")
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
        say(f"  storage: {{type: local, name: elsewhere, path: {short(elsewhere)}, offsite: true}}")
        for node in self.cluster.nodes.values():
            config = node.read_config()
            config["backup"] |= backup
            node.write_config(config)
            typed(f"kill -HUP {pid(node)}  # {node.name}: systemctl reload heroctl-server")
            if node.process is not None:
                node.process.send_signal(signal.SIGHUP)

        self.cluster.wait(self._is_stored, "the first snapshot is stored elsewhere")

    def _is_stored(self) -> bool:
        with self.cluster.nodes["node-1"].client() as client:
            runs = client.get("/v1/backup/runs").body["items"]
        return any(run["copies"].get("elsewhere", {}).get("state") == "ok" for run in runs)

    def lose_everything(self, before: Picture) -> None:
        """Writes go on until no node and no disk is left."""
        title("People write, and everything burns")
        written = last_writes.write_until_the_end(self.cluster)
        folders = [node.data_dir for node in self.cluster.nodes.values()]
        typed(f"rm -rf {' '.join(map(short, folders))}")
        for name in self.cluster.nodes:
            self.cluster.destroy(name)
        with self.watch.step("everything burned: restore"):
            self.heroctl("snapshot", "restore", "--latest", *CONFIRMED)
        written.tell(self.cluster)
        self.come_back("everything burned", first="node-1", others=("node-2", "node-3"))
        self.heroctl("cluster", "resume", "--others-destroyed")
        compare(self.cluster, before, but=PREFIX)

    def stay(self) -> None:
        """Waits for Ctrl-C."""
        title("The nodes stay up. In another terminal:")
        typed(f"cd {Path.cwd()}")
        typed(f"export PATH={HEROCTL.parent}:$PATH HEROCTL_CONFIG={short(self.config_file)}")
        typed("heroctl status")
        typed("heroctl job list")
        typed("heroctl secret get shop-db-password")
        typed(f"heroctl snapshot inspect {short(self.archive)}")
        typed("heroctl backup status")
        typed(f"kill -KILL {pid(self.cluster.nodes['node-2'])}  # two of three still take writes")
        say("Ctrl-C here stops them.")
        try:
            signal.pause()
        except KeyboardInterrupt:
            say("stopping")


def pid(node: LocalNode) -> int | None:
    """The process id of a node, None when it was never started."""
    return node.process.pid if node.process is not None else None


PLAN = "cluster.json"  # a folder with it is of an earlier story


def lock(folder: Path) -> IO[str]:
    """An open file whose lock keeps a second story out of the same folder."""
    folder.parent.mkdir(parents=True, exist_ok=True)
    file = Path(f"{folder}.lock").open("w", encoding="utf-8")  # noqa: SIM115 – held by the caller
    try:
        fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError as error:
        file.close()
        raise StoryFailed(
            f"another scripts/run has nodes in {short(folder)}: end it, or give another --folder"
        ) from error
    return file


def tell(folder: Path, *, once: bool) -> None:
    """The whole story in a fresh `folder`; without `once` it ends with Ctrl-C only."""
    with lock(folder):
        if folder.exists() and any(folder.iterdir()) and not (folder / PLAN).is_file():
            raise StoryFailed(f"{short(folder)} has other files in it; give an empty or new folder")
        shutil.rmtree(folder, ignore_errors=True)
        with LocalCluster(folder, name=CLUSTER, tls=True) as cluster:
            job = MainJob(cluster)
            try:
                job.tell()
            except HeroctlError as error:
                logs = "\n".join(f"{n}: {cluster.read_log_tail(n)}" for n in cluster.nodes)
                raise StoryFailed(f"{error}\n{logs}") from error
            if not once:
                job.stay()


def main() -> int:
    """0 when everything came back as it was; 1 with a reason when not; 130 after Ctrl-C."""
    parser = argparse.ArgumentParser(prog="scripts/run", description="shows the main job")
    parser.add_argument(
        "--once", action="store_true", help="end after the story; else the nodes stay up"
    )
    parser.add_argument(
        "--folder",
        type=Path,
        default=ROOT / ".run" / "main-job",
        help="where the nodes live; it is emptied first",
    )
    arguments = parser.parse_args()
    return ended(lambda: tell(arguments.folder.resolve(), once=arguments.once))


if __name__ == "__main__":
    sys.exit(main())
