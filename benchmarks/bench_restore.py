"""How long it takes from `heroctl snapshot restore` of 120,000 rows to the first write.

The time covers the command, the node's start and one acknowledged write. The target is either an
empty directory, as on a new machine, or a lost cluster's directory, whose state is first saved as a
safety copy. For etcd, it covers `etcdutl snapshot restore` of as many keys, the start and one put,
without decryption, decompression or a copy. Memory is measured with a million rows.

The rounds alternate between the systems. With `--baseline`, they include a release, which restores
an archive that it has written itself.
"""

from __future__ import annotations

import argparse
import json
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from benchmarks.helpers import etcd
from benchmarks.helpers.baseline import (
    Environment,
    add_baseline_argument,
    install_baseline,
    order_for_round,
)
from benchmarks.helpers.cluster import free_addresses, run_in_new_process, wait_until_ready
from benchmarks.helpers.large_archive import make_archive
from benchmarks.helpers.preloaded_state import CLUSTER, fill_directories
from benchmarks.helpers.process_memory import measure_peak_mb, resident_mb
from benchmarks.helpers.report import Line, show
from benchmarks.helpers.scale import scale
from benchmarks.helpers.snapshot_rows import JOBS, SECRETS, etcd_rows
from benchmarks.helpers.write_workloads import medians, prefixed
from heroctl_core import ControlPlane
from heroctl_core.config.model import Backup, Cluster, Config, Node, Raft
from heroctl_core.crypto.keys import generate_key_file

ROUNDS: Final = 5
# etcd's start includes an election, which randomly takes up to a second, so it needs more samples.
ETCD_RESTORES_PER_ROUND: Final = scale(3, small=1)
NODE: Final = "node-1"
LINES: Final = (
    Line("empty_s", "into an empty directory, until the first write", "s", at_most=3),
    Line("full_s", "into an existing directory, until the first write", "s", at_most=3),
    Line("empty_restore_s", "restore command only, empty directory", "s"),
    Line("full_restore_s", "restore command only, existing directory", "s"),
    Line("start_s", "node startup only, including Python", "s"),
    Line("memory_mb", "memory for a million rows, above the state's own", "MB", at_most=300),
    Line("second_mb", "  when replacing a million rows, above both states", "MB", at_most=300),
    Line("etcd_s", "etcd: restore, start and first put", "s"),
    Line("etcd_restore_s", "etcd: etcdutl snapshot restore only", "s"),
    Line("ratio", "into an empty directory / etcd", "", at_most=1.5),
    Line("baseline_empty_s", "baseline: into an empty directory", "s"),
    Line("baseline_full_s", "baseline: into an existing directory", "s"),
    Line("baseline_empty_restore_s", "baseline: restore command only, empty directory", "s"),
    Line("baseline_start_s", "baseline: node startup only", "s"),
    Line("baseline_empty_ratio", "into an empty directory / baseline", ""),
    Line("baseline_full_ratio", "into an existing directory / baseline", ""),
)


@dataclass(frozen=True, slots=True)
class _Version:
    """A version of HeroCtl, with the directory of its key, archive and filled data directory."""

    name: str
    directory: Path
    environment: Environment | None  # None runs this checkout.

    def run(self, *arguments: str | Path) -> str:
        """Run Python with this version, and return its output."""
        command = [sys.executable, *arguments]
        done = subprocess.run(
            command, check=False, capture_output=True, text=True, env=self.environment
        )
        assert done.returncode == 0, done.stderr
        return done.stdout


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Declare the options of `main`."""
    add_baseline_argument(parser)
    parser.add_argument("--rounds", type=int, default=ROUNDS, help="restores of each kind")
    parser.add_argument("--skip-memory", action="store_true", help="measure only the times")


def main(
    as_json: bool, *, baseline: str | None = None, rounds: int = ROUNDS, skip_memory: bool = False
) -> int:
    """Print the medians of each system, and their ratios."""
    notes = ["times include starting each process", etcd.describe_version()]
    environment = install_baseline(baseline)
    with tempfile.TemporaryDirectory(prefix="heroctl-bench-") as name:
        directory = Path(name)
        versions = [_Version("checkout", directory / "checkout", None)]
        if environment is not None:
            versions.append(_Version("baseline", directory / "baseline", environment))
            notes.append(f"the baseline is release {baseline}")
        figures = _measure_times(directory, versions, rounds)
        if not skip_memory:
            figures |= _measure_memory(versions[0].directory)
    return show((__doc__ or "").partition("\n")[0], LINES, figures, as_json=as_json, notes=notes)


def _measure_times(directory: Path, versions: Sequence[_Version], rounds: int) -> dict[str, float]:
    for version in versions:
        version.run("-m", __name__, version.directory)
    if has_etcd := etcd.program() is not None:
        _save_etcd_snapshot(directory / "snap.db")
    ours = []
    theirs = []
    for number in range(rounds):
        ours.append(_measure_round(order_for_round(versions, number)))
        if has_etcd:
            theirs += (_time_etcd_restore(directory) for _ in range(ETCD_RESTORES_PER_ROUND))
    figures = medians(ours)
    if has_etcd:
        figures |= medians(theirs)
        figures["ratio"] = figures["empty_s"] / figures["etcd_s"]
    return figures


def _measure_round(versions: Sequence[_Version]) -> dict[str, float]:
    """Time both kinds of restore for each version."""
    figures: dict[str, float] = {}
    for kind in ("full", "empty"):
        for version in versions:
            times = _time_restore(version, kind)
            figures |= prefixed("baseline", times) if version.name == "baseline" else times
        if baseline_s := figures.get(f"baseline_{kind}_s"):
            figures[f"baseline_{kind}_ratio"] = figures[f"{kind}_s"] / baseline_s
    return figures


def _time_restore(version: _Version, kind: str) -> dict[str, float]:
    """Time a restore into an "empty" or a "full" directory, until the first write."""
    data_dir = version.directory / "restored"
    key = version.directory / "key"
    arguments = _build_arguments(version.directory / "snap.tar.gz", data_dir, key)
    if kind == "full":
        shutil.copytree(version.directory / "full", data_dir)
        arguments.append("--force-bootstrap")
    started = time.monotonic()
    version.run(*arguments)
    restored = time.monotonic()
    first_write = json.loads(
        version.run("-m", "benchmarks.helpers.first_write_program", data_dir, key)
    )
    rows = first_write["rows"]
    assert (rows["jobs"], rows["secrets"]) == (JOBS + 1, SECRETS), rows
    shutil.rmtree(data_dir)
    return {
        f"{kind}_s": first_write["written_s"] - started,
        f"{kind}_restore_s": restored - started,
        "start_s": first_write["written_s"] - restored,
    }


def _build_arguments(archive: Path, data_dir: Path, key: Path) -> list[str | Path]:
    return [
        *("-m", "heroctl_cli", "snapshot", "restore", archive),
        *("--data-dir", data_dir, "--key-file", key, "--yes", "--confirm-cluster", CLUSTER),
    ]


def _measure_memory(folder: Path) -> dict[str, float]:
    """Measure the command's peak memory above what a node needs for the same state."""
    data_dir = folder / "million"
    key = folder / "key"
    run_in_new_process(make_archive, folder)
    command = [sys.executable, *_build_arguments(folder / "archive", data_dir, key)]
    first_mb = measure_peak_mb(command)
    state_mb = run_in_new_process(_measure_state_mb, data_dir, key)
    return {"memory_mb": first_mb - state_mb, "second_mb": measure_peak_mb(command) - 2 * state_mb}


def _measure_state_mb(data_dir: Path, key: Path) -> float:
    """Return the memory that the state occupies in a running node."""
    empty_mb = resident_mb()
    with ControlPlane.open(_build_config(data_dir, key)) as plane:
        wait_until_ready(plane)
        return resident_mb() - empty_mb


def _fill_and_save(directory: Path) -> None:
    """Create `directory` with a key, a filled data directory and an archive of it."""
    data_dir = directory / "full"
    key = directory / "key"
    directory.mkdir()
    generate_key_file(key)
    fill_directories({NODE: data_dir}, {NODE: ""}, key, JOBS, SECRETS)
    with ControlPlane.open(_build_config(data_dir, key)) as plane:
        wait_until_ready(plane)
        plane.snapshot.save(directory / "snap.tar.gz")


def _build_config(data_dir: Path, key: Path) -> Config:
    return Config(
        cluster=Cluster(name=CLUSTER),
        node=Node(name=NODE, data_dir=data_dir),
        raft=Raft(listen=free_addresses(1)[0]),
        backup=Backup(encryption_key_file=(key,)),
    )


def _save_etcd_snapshot(target: Path) -> None:
    with etcd.running(1) as server:
        connection = etcd.Connection(server.leader)
        connection.put_all(etcd_rows())
        connection.close()
        server.save_snapshot(target)


def _time_etcd_restore(directory: Path) -> dict[str, float]:
    data_dir = directory / "etcd"
    server = etcd.Etcd(data_dir, 1)
    started = time.monotonic()
    server.restore(directory / "snap.db")
    restored = time.monotonic()
    try:
        server.start()
        server.wait()
        written = time.monotonic()
    finally:
        server.stop()
    shutil.rmtree(data_dir)
    return {"etcd_s": written - started, "etcd_restore_s": restored - started}


if __name__ == "__main__":  # Each version prepares its own files.
    _fill_and_save(Path(sys.argv[1]))
