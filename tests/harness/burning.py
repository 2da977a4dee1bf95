"""Clusters that burn while they are written: python -m tests.harness.burning --runs 100

Each run starts three nodes with continuous backup to a folder and to a bucket, and writes without a
pause. At a random moment every node is killed and every disk deleted. What the destinations have is
restored, and must be the state that the cluster had at that revision: its log, which only the judge
has kept, is applied up to there, and the fingerprints are compared. Nothing may be missing that was
acknowledged more than the promised seconds before.
"""

from __future__ import annotations

import argparse
import os
import random
import shutil
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

import yaml

from heroctl_cli.cluster.local_cluster import LocalCluster
from heroctl_core.base.codec import unpack
from heroctl_core.raft import guard
from heroctl_core.raft.datadir.directory import DataDirectory
from heroctl_core.raft.datadir.stored_state import read_stored_state
from heroctl_core.raft.log.scan import scan_log
from heroctl_core.state.machine import StateMachine
from heroctl_core.state.outcome import Stamp

from .s3_server import S3Server, s3_server
from .write_record import (
    EVERY_S,
    PREFIX,
    UPLOAD_S,
    Write,
    Writers,
    missing,
    restored_revision,
    wrong,
)

_PAUSE_S: Final = 0.01  # between writes, for each cluster more that runs at once
TOLD_LATE_S: Final = 2.0  # nodes look once a second what a destination lacks
WRITING_S: Final = (12.0, 30.0)
NAME: Final = "burned"
_choosing_ports: Final = threading.Lock()
# What a restore does not bring back as it was: metrics are of the snapshot, the keyring is wrapped
# anew, and records of backups are about archives.
_NOT_COMPARED: Final = {"metrics", "keyring", "backups"}


@dataclass(frozen=True, slots=True)
class Burned:
    """What one run showed. Good when nothing is in `faults`."""

    words: str  # what happened before the fire
    writes: int
    lost: Sequence[Write]
    lost_s: float  # before the fire the oldest of them was acknowledged
    restore_s: float
    faults: Sequence[str]

    def line(self) -> str:
        """The run as people read it."""
        told = f"{self.writes} writes, {self.words}, the last {self.lost_s:.1f} s"
        told += f" ({len(self.lost)} writes) lost, restored in {self.restore_s:.1f} s"
        return "\n".join([told, *(f"  VIOLATION: {fault}" for fault in self.faults)])


def blocks(bucket: S3Server, folder: Path, prefix: str) -> dict[str, dict[str, Any]]:
    """What server.yaml says of backups: a folder and a bucket, both of which survive."""
    far = yaml.safe_load(bucket.entry("far", f"{prefix}/")) | {"offsite": True}
    near = {"type": "local", "name": "disk", "path": str(folder), "offsite": True}
    return {
        "backup": {
            "enabled": True,
            "storage": [near, far],
            "continuous": {"every_s": EVERY_S},
        }
    }


def burn(folder: Path, bucket: S3Server, rng: random.Random, *, pause_s: float = 0.0) -> Burned:
    """One run in a new folder; `pause_s` is between two writes of a client."""
    disk = folder / "disk"
    disk.mkdir(parents=True)
    backup = blocks(bucket, disk, folder.name)
    with _choosing_ports:
        opened = LocalCluster(folder / "nodes", name=NAME, blocks=backup)
    with opened as cluster:
        cluster.start()
        cluster.wait_for_all_voters()
        with next(iter(cluster.nodes.values())).client() as client:
            client.write("PUT", "/v1/secrets/first", {"value": "opens"})
        cluster.wait(lambda: _is_saved(cluster), "the first snapshot is at both destinations")
        writers = Writers([node.client for node in cluster.nodes.values()], pause_s=pause_s)
        writers.start()
        what, happen = rng.choice(list(_BEFORE.items()))
        seconds = rng.uniform(*WRITING_S)
        at_s = rng.uniform(0, seconds)
        writers.go_on(at_s)
        happen(cluster)
        writers.go_on(seconds - at_s)
        told_s = _told_s(cluster, rng)
        burned_s = time.monotonic()
        cluster.kill()
        written = writers.stop()
        kept = [node.data_dir.rename(folder / node.name) for node in cluster.nodes.values()]
        return _judge(cluster, kept, written, burned_s, told_s, f"{seconds:.0f} s, {what}")


def _judge(
    cluster: LocalCluster,
    kept: Sequence[Path],
    written: list[Write],
    burned_s: float,
    told_s: float,
    words: str,
) -> Burned:
    """Restores on one machine and compares."""
    first = next(iter(cluster.nodes.values()))
    command = [sys.executable, "-m", "heroctl_cli", "snapshot", "restore", "--latest"]
    began_s = time.monotonic()
    done = subprocess.run(
        [*command, "--yes", "--confirm-cluster", NAME],
        env=os.environ | {"HEROCTL_CONFIG": str(first.config_file)},
        capture_output=True,
        text=True,
        check=False,
    )
    restore_s = time.monotonic() - began_s
    acknowledged = sum(write.revision is not None for write in written)
    if done.returncode:
        return Burned(words, acknowledged, written, 0.0, restore_s, [done.stdout + done.stderr])
    restored, revision = machine_in(first.data_dir), restored_revision(first.data_dir)
    rows = restored.view().items("jobs", PREFIX)
    jobs = {name: int(unpack(unpack(row)["spec"])["count"]) for name, row in rows}
    faults = wrong(written, revision, jobs)
    faults += different(restored, revision, kept)
    lost = missing(written, revision)
    lost_s = burned_s - min((write.at_s for write in lost), default=burned_s)
    if lost_s > EVERY_S + UPLOAD_S:
        faults.append(f"{lost_s:.1f} s are lost, {EVERY_S} and the upload are promised")
    if lost_s > told_s + TOLD_LATE_S:
        faults.append(f"{lost_s:.1f} s are lost, a node said {told_s:.1f} s before the fire")
    return Burned(words, acknowledged, lost, lost_s, restore_s, faults)


def different(restored: StateMachine, revision: int, kept: Sequence[Path]) -> list[str]:
    """In which kinds a restored state is not what the burned nodes had at that revision."""
    for data_dir in kept:
        true = machine_in(data_dir, revision)
        if true.revision == revision:  # another one had not applied so much
            prints, others = restored.fingerprints(), true.fingerprints()
            kinds = (prints.keys() | others.keys()) - _NOT_COMPARED
            return [
                f"{kind} are not as they were at revision {revision}"
                for kind in sorted(kinds)
                if prints.get(kind) != others.get(kind)
            ]
    return [f"no log of the burned nodes reaches revision {revision}"]


def machine_in(data_dir: Path, revision: int | None = None) -> StateMachine:
    """The state in a stopped folder; with `revision` only the commands up to that one, where no
    dump is newer."""
    with closing(DataDirectory.open_existing(data_dir)) as folder:
        assert folder.header is not None
        if revision is None:
            path, header = folder.generation_directory, folder.header
            return read_stored_state(path, header, include_uncommitted=True).machine
        machine = StateMachine()
        for data, index, _ in scan_log(folder.generation_directory / "log").replay.list_entries():
            if data[:1] != bytes([guard.REGULAR]):
                continue
            time_ms, commands = unpack(memoryview(data)[1:])
            for command in commands:
                if machine.revision == revision:
                    return machine
                machine.apply(command, Stamp(index, time_ms))
        return machine


def _told_s(cluster: LocalCluster, rng: random.Random) -> float:
    """What would be lost now, by one of the nodes."""
    name = rng.choice([name for name, node in cluster.nodes.items() if node.is_running])
    destinations = cluster.status(name)["exposure"]["destinations"]
    return float(min(each["lacks_s"] for each in destinations.values()))


def _is_saved(cluster: LocalCluster) -> bool:
    with next(iter(cluster.nodes.values())).client() as client:
        runs = client.get("/v1/backup/runs").body["items"]
    places = ("disk", "far")
    return any(all(run["copies"].get(p, {}).get("state") == "ok" for p in places) for run in runs)


def _lead_elsewhere(cluster: LocalCluster) -> None:
    """The leader burns first."""
    cluster.kill(cluster.wait_leader())


def _ask(path: str) -> Callable[[LocalCluster], None]:
    def ask(cluster: LocalCluster) -> None:
        with next(iter(cluster.nodes.values())).client() as client:
            client.write("POST", path, {}, retry=False)

    return ask


_BEFORE: Final[Mapping[str, Callable[[LocalCluster], None]]] = {
    "nothing else happened": lambda _: None,
    "the leader was lost before": _lead_elsewhere,
    "another node led before": _ask("/v1/cluster/transfer-leader"),
    "a snapshot was made": _ask("/v1/backup/runs"),
    "the secrets got another key": _ask("/v1/keyring/rotate"),
}


def main(arguments: Sequence[str] | None = None) -> int:
    """0 when every run brought back what was promised, else 1."""
    parser = argparse.ArgumentParser(prog="scripts/burn", description="destroys whole clusters")
    parser.add_argument("--runs", type=int, default=100, metavar="N", help="how many (100)")
    parser.add_argument("--at-once", type=int, default=1, metavar="N", help="clusters (1)")
    parser.add_argument("--seed", type=int, default=None, metavar="S", help="of the moments")
    given = parser.parse_args(arguments)
    seed = int.from_bytes(os.urandom(4)) if given.seed is None else given.seed
    folder = Path(tempfile.mkdtemp(prefix="heroctl-burn-"))
    print(f"scripts/burn --runs {given.runs} --seed {seed}; in {folder}", flush=True)
    bad, longest_s, pause_s = 0, 0.0, _PAUSE_S * (given.at_once - 1)
    (folder / "provider").mkdir()
    with s3_server(folder / "provider") as bucket, ThreadPoolExecutor(given.at_once) as pool:

        def run(number: int) -> Burned:
            rng = random.Random(f"{seed} {number}")
            burned = burn(folder / f"run-{number}", bucket, rng, pause_s=pause_s)
            if not burned.faults:
                shutil.rmtree(folder / f"run-{number}")
            return burned

        for number, burned in enumerate(pool.map(run, range(given.runs)), 1):
            print(f"{number}: {burned.line()}", flush=True)
            longest_s = max(longest_s, burned.lost_s)
            bad += bool(burned.faults)
    print(f"{given.runs - bad} of {given.runs} good, at most {longest_s:.1f} s lost", flush=True)
    if bad:
        print(f"nodes, logs and destinations of the others: {folder}", file=sys.stderr)
        return 1
    shutil.rmtree(folder)
    return 0


if __name__ == "__main__":
    sys.exit(main())
