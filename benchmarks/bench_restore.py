"""How long it takes from `heroctl snapshot restore` of 120,000 rows to the first write.

The time covers the command, the node's start and one acknowledged write. The target is either an
empty directory, as on a new machine, or a lost cluster's directory, whose state is first saved as a
safety copy. For etcd, it covers `etcdutl snapshot restore` of as many keys, the start and one put,
without decryption, decompression or a copy. Memory is measured with a million rows.
"""

from __future__ import annotations

import json
import shutil
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from typing import Final

from benchmarks import etcd
from benchmarks.bench_online import make_archive
from benchmarks.bench_snapshot import JOBS, SECRETS, etcd_rows
from benchmarks.cluster import free_addresses, run_in_new_process, wait_until_ready
from benchmarks.filled import CLUSTER, fill_directories
from benchmarks.memory import measure_peak_mb, resident_mb
from benchmarks.report import Line, show
from heroctl_core.config.model import Backup, Cluster, Config, Node, Raft
from heroctl_core.control_plane import ControlPlane
from heroctl_core.crypto.keys import generate_key_file

ROUNDS: Final = 3
ETCD_ROUNDS: Final = 15  # etcd's start includes an election, which randomly takes up to a second.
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
)


def main(as_json: bool) -> int:
    """Print the figures of both sides: medians of ROUNDS rounds."""
    with tempfile.TemporaryDirectory(prefix="heroctl-bench-") as folder:
        figures = {**_measure_heroctl(Path(folder)), **_measure_memory(Path(folder))}
    notes = ["times include starting each process"]
    if etcd.program() is None:
        notes.append(etcd.MISSING)
    else:
        figures |= _measure_etcd()
        figures["ratio"] = figures["empty_s"] / figures["etcd_s"]
    return show((__doc__ or "").partition("\n")[0], LINES, figures, as_json=as_json, notes=notes)


def _measure_heroctl(folder: Path) -> dict[str, float]:
    key, full = folder / "key", folder / "full"
    generate_key_file(key)
    run_in_new_process(_fill_and_save, full, key, folder / "snap.tar.gz")
    rounds = []
    for number in range(ROUNDS):
        figures = _time_restore(folder, folder / f"empty-{number}", "empty")
        copy = folder / f"full-{number}"
        shutil.copytree(full, copy)
        figures |= _time_restore(folder, copy, "full", "--force-bootstrap")
        rounds.append(figures)
    return {name: statistics.median(r[name] for r in rounds) for name in rounds[0]}


def _time_restore(folder: Path, data_dir: Path, name: str, *more: str) -> dict[str, float]:
    started = time.monotonic()
    command = _build_command(folder / "snap.tar.gz", data_dir, folder / "key")
    done = subprocess.run([*command, *more], check=False, capture_output=True, text=True)
    restored = time.monotonic()
    assert done.returncode == 0, done.stderr
    written = _time_first_write(data_dir, folder / "key")
    return {
        f"{name}_s": written - started,
        f"{name}_restore_s": restored - started,
        "start_s": written - restored,
    }


def _build_command(archive: Path, data_dir: Path, key: Path) -> list[str | Path]:
    return [
        *(sys.executable, "-m", "heroctl_cli", "snapshot", "restore", archive),
        *("--data-dir", data_dir, "--key-file", key, "--yes", "--confirm-cluster", CLUSTER),
    ]


def _measure_memory(folder: Path) -> dict[str, float]:
    """Measure the command's peak memory above what a node needs for the same state."""
    data_dir, key = folder / "million", folder / "key"
    run_in_new_process(make_archive, folder)
    command = _build_command(folder / "archive", data_dir, key)
    first_mb = measure_peak_mb(command)
    state_mb = run_in_new_process(_measure_state_mb, data_dir, key)
    return {"memory_mb": first_mb - state_mb, "second_mb": measure_peak_mb(command) - 2 * state_mb}


def _measure_state_mb(data_dir: Path, key: Path) -> float:
    """Return the memory that the state occupies in a running node."""
    empty_mb = resident_mb()
    with ControlPlane.open(_build_config(data_dir, key)) as plane:
        wait_until_ready(plane)
        return resident_mb() - empty_mb


def _fill_and_save(data_dir: Path, key: Path, target: Path) -> None:
    fill_directories({NODE: data_dir}, {NODE: ""}, key, JOBS, SECRETS)
    with ControlPlane.open(_build_config(data_dir, key)) as plane:
        wait_until_ready(plane)
        plane.snapshot.save(target)


def _time_first_write(data_dir: Path, key: Path) -> float:
    """Start a node, and return the monotonic time of its first acknowledged write."""
    command = [sys.executable, "-m", "benchmarks.first_write", data_dir, key]
    found = json.loads(subprocess.run(command, check=True, stdout=subprocess.PIPE).stdout)
    rows = found["rows"]
    assert (rows["jobs"], rows["secrets"]) == (JOBS + 1, SECRETS), rows
    return float(found["written_s"])


def _build_config(data_dir: Path, key: Path) -> Config:
    return Config(
        cluster=Cluster(name=CLUSTER),
        node=Node(name=NODE, data_dir=data_dir),
        raft=Raft(listen=free_addresses(1)[0]),
        backup=Backup(encryption_key_file=(key,)),
    )


def _measure_etcd() -> dict[str, float]:
    with tempfile.TemporaryDirectory(prefix="etcd-bench-") as name:
        folder = Path(name)
        with etcd.running(1) as server:
            connection = etcd.Connection(server.leader)
            connection.put_all(etcd_rows())
            connection.close()
            server.save_snapshot(folder / "snap.db")
        rounds = [_time_etcd_restore(folder, folder / f"restored-{n}") for n in range(ETCD_ROUNDS)]
    return {name: statistics.median(r[name] for r in rounds) for name in rounds[0]}


def _time_etcd_restore(folder: Path, data_dir: Path) -> dict[str, float]:
    server = etcd.Etcd(data_dir, 1)
    started = time.monotonic()
    server.restore(folder / "snap.db")
    restored = time.monotonic()
    try:
        server.start()
        server.wait()
        written = time.monotonic()
    finally:
        server.stop()
    return {"etcd_s": written - started, "etcd_restore_s": restored - started}
