"""Destroy whole clusters under write load.

Each run starts three nodes with continuous backup to a directory and a bucket, and writes
continuously. At a random moment, every node is killed and every disk is removed. The state restored
from the destinations must equal the cluster's state at that revision: the checker keeps the
cluster's log, replays it up to that revision and compares fingerprints. No write that was
acknowledged before the promised recovery point may be missing.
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

from heroctl_cli.local.cluster import LocalCluster
from heroctl_core.base.codec import unpack
from heroctl_core.raft.datadir.directory import DataDirectory
from heroctl_core.raft.datadir.stored_state import read_stored_state
from heroctl_core.raft.log.entries import REGULAR
from heroctl_core.raft.log.scan import scan_log
from heroctl_core.raft.log.unloading import load_entries
from heroctl_core.state.machine import StateMachine
from heroctl_core.state.outcome import Stamp

from ..servers.s3_server import S3Server, s3_server
from .arguments import parse_count
from .write_record import (
    EVERY_S,
    PREFIX,
    UPLOAD_S,
    Write,
    Writers,
    find_lost_writes,
    find_wrong_jobs,
    read_restored_revision,
)

_PAUSE_S: Final = 0.01  # The pause between writes, for each additional concurrent cluster.
REPORT_DELAY_S: Final = 2.0  # Nodes recompute the backup lag once a second.
WRITING_S: Final = (12.0, 30.0)
NAME: Final = "burned"
_port_allocation_lock: Final = threading.Lock()
# A restore does not reproduce these kinds exactly: metrics come from the snapshot, the keyring is
# wrapped again, and backup records describe archives.
_NOT_COMPARED: Final = {"metrics", "keyring", "backups"}


@dataclass(frozen=True, slots=True)
class SiteLossResult:
    """The result of one site-loss run. The run passed if `violations` is empty."""

    description: str  # What happened before the site loss.
    writes: int
    lost: Sequence[Write]
    lost_s: float  # The age of the oldest lost write at the time of the site loss.
    restore_s: float
    violations: Sequence[str]

    def format_summary(self) -> str:
        """Format the result for the terminal."""
        summary = f"{self.writes} writes, {self.description}, the last {self.lost_s:.1f} s"
        summary += f" ({len(self.lost)} writes) lost, restored in {self.restore_s:.1f} s"
        return "\n".join([summary, *(f"  VIOLATION: {fault}" for fault in self.violations)])


def build_backup_config(
    bucket: S3Server, directory: Path, prefix: str
) -> dict[str, dict[str, Any]]:
    """Return the `backup` section of server.yaml with two offsite destinations."""
    far = yaml.safe_load(bucket.format_yaml_entry("far", f"{prefix}/")) | {"offsite": True}
    near = {"type": "local", "name": "disk", "path": str(directory), "offsite": True}
    return {
        "backup": {
            "enabled": True,
            "storage": [near, far],
            "continuous": {"every_s": EVERY_S},
        }
    }


def run_site_loss(
    directory: Path, bucket: S3Server, rng: random.Random, *, pause_s: float = 0.0
) -> SiteLossResult:
    """Run one site-loss scenario in a new directory.

    `pause_s` is the pause between two writes of a client.
    """
    disk = directory / "disk"
    disk.mkdir(parents=True)
    backup = build_backup_config(bucket, disk, directory.name)
    with _port_allocation_lock:
        opened = LocalCluster(directory / "nodes", name=NAME, blocks=backup)
    with opened as cluster:
        cluster.start()
        cluster.wait_for_all_voters()
        with next(iter(cluster.nodes.values())).client() as client:
            client.request("PUT", "/v1/secrets/first", body={"value": "opens"})
        cluster.wait(
            lambda: _has_snapshot_everywhere(cluster), "the first snapshot is at both destinations"
        )
        writers = Writers([node.client for node in cluster.nodes.values()], pause_s=pause_s)
        writers.start()
        event, trigger_event = rng.choice(list(_PRECEDING_EVENTS.items()))
        seconds = rng.uniform(*WRITING_S)
        at_s = rng.uniform(0, seconds)
        writers.run_for(at_s)
        trigger_event(cluster)
        writers.run_for(seconds - at_s)
        reported_lag_s = _fetch_reported_lag_s(cluster, rng)
        destroyed_at_s = time.monotonic()
        cluster.kill()
        written = writers.stop()
        data_dirs = [node.data_dir.rename(directory / node.name) for node in cluster.nodes.values()]
        return _restore_and_check(
            cluster, data_dirs, written, destroyed_at_s, reported_lag_s, f"{seconds:.0f} s, {event}"
        )


def _restore_and_check(
    cluster: LocalCluster,
    data_dirs: Sequence[Path],
    written: list[Write],
    destroyed_at_s: float,
    reported_lag_s: float,
    description: str,
) -> SiteLossResult:
    """Restore on one machine and compare the result with the acknowledged writes."""
    first = next(iter(cluster.nodes.values()))
    command = [sys.executable, "-m", "heroctl_cli", "snapshot", "restore", "--latest"]
    began_s = time.monotonic()
    process = subprocess.run(
        [*command, "--yes", "--confirm-cluster", NAME],
        env=os.environ | {"HEROCTL_CONFIG": str(first.config_file)},
        capture_output=True,
        text=True,
        check=False,
    )
    restore_s = time.monotonic() - began_s
    acknowledged = sum(write.revision is not None for write in written)
    if process.returncode:
        return SiteLossResult(
            description, acknowledged, written, 0.0, restore_s, [process.stdout + process.stderr]
        )
    restored = load_state_machine(first.data_dir)
    revision = read_restored_revision(first.data_dir)
    rows = restored.view().items("jobs", PREFIX)
    jobs = {name: int(unpack(unpack(row)["spec"])["count"]) for name, row in rows}
    violations = find_wrong_jobs(written, revision, jobs)
    violations += find_state_differences(restored, revision, data_dirs)
    lost = find_lost_writes(written, revision)
    lost_s = destroyed_at_s - min((write.at_s for write in lost), default=destroyed_at_s)
    if lost_s > EVERY_S + UPLOAD_S:
        violations.append(f"{lost_s:.1f} s were lost; the limit is {EVERY_S} s plus the upload")
    if lost_s > reported_lag_s + REPORT_DELAY_S:
        violations.append(f"{lost_s:.1f} s were lost, but a node reported {reported_lag_s:.1f} s")
    return SiteLossResult(description, acknowledged, lost, lost_s, restore_s, violations)


def find_state_differences(
    restored: StateMachine, revision: int, data_dirs: Sequence[Path]
) -> list[str]:
    """Describe each row kind in which the restored state differs from the original."""
    for data_dir in data_dirs:
        original = load_state_machine(data_dir, revision)
        if original.revision == revision:  # Otherwise this node had not reached the revision.
            actual = restored.fingerprints()
            expected = original.fingerprints()
            kinds = (actual.keys() | expected.keys()) - _NOT_COMPARED
            return [
                f"{kind} differ from the original at revision {revision}"
                for kind in sorted(kinds)
                if actual.get(kind) != expected.get(kind)
            ]
    return [f"no log of the destroyed nodes reaches revision {revision}"]


def load_state_machine(data_dir: Path, revision: int | None = None) -> StateMachine:
    """Load the state machine from the data directory of a stopped node.

    With `revision`, replay only the commands up to that revision. A busy node compacts its log
    even in a short run, but the compacted entries stay in the first log segment.
    """
    with closing(DataDirectory.open_existing(data_dir)) as directory:
        assert directory.header is not None
        if revision is None:
            path = directory.generation_directory
            header = directory.header
            return read_stored_state(path, header, include_uncommitted=True).machine
        machine = StateMachine()
        log_directory = directory.generation_directory / "log"
        for data, index, _ in load_entries(log_directory, scan_log(log_directory).replay.known):
            if data[:1] != bytes([REGULAR]):
                continue
            time_ms, commands = unpack(memoryview(data)[1:])
            for command in commands:
                if machine.revision == revision:
                    return machine
                machine.apply(command, Stamp(index, time_ms))
        return machine


def _fetch_reported_lag_s(cluster: LocalCluster, rng: random.Random) -> float:
    """Return the recovery point that a randomly chosen node reports, in seconds."""
    name = rng.choice([name for name, node in cluster.nodes.items() if node.is_running])
    exposure = cluster.status(name)["exposure"]
    assert exposure is not None
    destinations = exposure["destinations"]
    return float(min(lag["lacks_s"] for lag in destinations.values()))


def _has_snapshot_everywhere(cluster: LocalCluster) -> bool:
    with next(iter(cluster.nodes.values())).client() as client:
        runs = client.get("/v1/backup/runs").body["items"]
    destinations = ("disk", "far")
    return any(
        all(run["copies"].get(p, {}).get("state") == "ok" for p in destinations) for run in runs
    )


def _kill_leader(cluster: LocalCluster) -> None:
    cluster.kill(cluster.wait_leader())


def _make_post_action(path: str) -> Callable[[LocalCluster], None]:
    def post(cluster: LocalCluster) -> None:
        with next(iter(cluster.nodes.values())).client() as client:
            client.request("POST", path, body={})

    return post


_PRECEDING_EVENTS: Final[Mapping[str, Callable[[LocalCluster], None]]] = {
    "nothing else happened": lambda _: None,
    "the leader was killed first": _kill_leader,
    "leadership was transferred": _make_post_action("/v1/cluster/transfer-leader"),
    "a snapshot was made": _make_post_action("/v1/backup/runs"),
    "the secrets key was rotated": _make_post_action("/v1/keyring/rotate"),
}


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the scenarios. Return 0 if every restore met the guarantees, otherwise 1."""
    parser = argparse.ArgumentParser(prog="scripts/faults site-loss", description=__doc__)
    parser.add_argument(
        "--runs", type=parse_count, default=100, metavar="N", help="run count (100)"
    )
    parser.add_argument("--at-once", type=parse_count, default=1, metavar="N", help="clusters (1)")
    parser.add_argument("--seed", type=int, default=None, metavar="S", help="random seed")
    options = parser.parse_args(arguments)
    seed = int.from_bytes(os.urandom(4)) if options.seed is None else options.seed
    directory = Path(tempfile.mkdtemp(prefix="heroctl-site-loss-"))
    print(f"{parser.prog} --runs {options.runs} --seed {seed}; in {directory}", flush=True)
    failures = 0
    longest_s = 0.0
    pause_s = _PAUSE_S * (options.at_once - 1)
    (directory / "provider").mkdir()
    with s3_server(directory / "provider") as bucket, ThreadPoolExecutor(options.at_once) as pool:

        def run(number: int) -> SiteLossResult:
            rng = random.Random(f"{seed} {number}")
            result = run_site_loss(directory / f"run-{number}", bucket, rng, pause_s=pause_s)
            if not result.violations:
                shutil.rmtree(directory / f"run-{number}")
            return result

        for number, result in enumerate(pool.map(run, range(options.runs)), 1):
            print(f"{number}: {result.format_summary()}", flush=True)
            longest_s = max(longest_s, result.lost_s)
            failures += bool(result.violations)
    print(
        f"{options.runs - failures} of {options.runs} good, at most {longest_s:.1f} s lost",
        flush=True,
    )
    if failures:
        print(f"nodes, logs and destinations of the failed runs: {directory}", file=sys.stderr)
        return 1
    shutil.rmtree(directory)
    return 0


if __name__ == "__main__":
    sys.exit(main())
