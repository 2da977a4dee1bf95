"""How much time and memory a snapshot of 100,000 jobs and 20,000 secrets takes.

ControlPlane.snapshot.save runs on one node in its own process, and encrypts, compresses, syncs and
reads back the archive. Memory is relative to the idle process with the same rows. For comparison,
`etcdctl snapshot save` saves the same keys and values from one etcd node, without compression,
encryption or verification.
"""

from __future__ import annotations

import statistics
import tempfile
import time
from pathlib import Path
from typing import Final

from benchmarks.helpers import etcd
from benchmarks.helpers.cluster import run_in_new_process, wait_until_ready
from benchmarks.helpers.preloaded_state import CLUSTER, fill_directories
from benchmarks.helpers.process_memory import peak_mb, reset_peak, resident_mb
from benchmarks.helpers.report import Line, show
from benchmarks.helpers.scale import scale
from benchmarks.helpers.snapshot_rows import JOBS, SECRETS, etcd_rows
from heroctl_core import ControlPlane
from heroctl_core.config.model import Backup, Cluster, Config, Node
from heroctl_core.crypto.keys import generate_key_file

PROCESSES: Final = scale(3, small=1)
SAVES: Final = 3  # in each process
LINES: Final = (
    Line("save_s", "save, median", "s", at_most=0.5),
    Line("first_save_s", "the first save of a process, median", "s", at_most=0.5),
    Line("extra_mb", "peak memory above the idle process, median", "MB", at_most=80),
    Line("idle_mb", "memory of the idle process", "MB"),
    Line("archive_mb", "size of the archive", "MB"),
    Line("etcd_save_s", "etcd: etcdctl snapshot save, median", "s"),
    Line("etcd_extra_mb", "etcd: peak memory of the server above idle", "MB"),
    Line("etcd_idle_mb", "etcd: memory of the idle server", "MB"),
    Line("etcd_file_mb", "etcd: size of its snapshot", "MB"),
)


def main(as_json: bool) -> int:
    """Print the figures of both sides."""
    with tempfile.TemporaryDirectory(prefix="heroctl-bench-") as folder:
        figures = _measure_heroctl(Path(folder))
    notes = ["HeroCtl encrypts, compresses and verifies its snapshot; etcd does not"]
    if etcd.program() is None:
        notes = [etcd.MISSING]
    else:
        figures |= _measure_etcd()
    return show((__doc__ or "").partition("\n")[0], LINES, figures, as_json=as_json, notes=notes)


def _measure_heroctl(folder: Path) -> dict[str, float]:
    key = folder / "key"
    generate_key_file(key)
    run_in_new_process(_fill, folder, key)
    rounds = [run_in_new_process(_measure_saves, folder, key) for _ in range(PROCESSES)]
    saves = [save for times, *_ in rounds for save in times]
    return {
        "save_s": statistics.median(saves),
        "first_save_s": statistics.median(times[0] for times, *_ in rounds),
        "extra_mb": statistics.median(extra for _, extra, *_ in rounds),
        "idle_mb": statistics.median(idle for _, _, idle, _ in rounds),
        "archive_mb": rounds[0][3],
    }


def _fill(folder: Path, key: Path) -> None:
    fill_directories({"node": folder / "node"}, {"node": ""}, key, JOBS, SECRETS)


def _measure_saves(folder: Path, key: Path) -> tuple[list[float], float, float, float]:
    """Return the time of each save, and the extra, idle and archive sizes in megabytes."""
    config = Config(
        cluster=Cluster(name=CLUSTER),
        node=Node(name="node", data_dir=folder / "node"),
        backup=Backup(encryption_key_file=(key,)),
    )
    target = folder / "snap.tar.gz"
    times = []
    with ControlPlane.open(config, socket=True) as plane:
        wait_until_ready(plane)
        idle = resident_mb()
        reset_peak()
        for _ in range(SAVES):
            started_s = time.monotonic()
            plane.snapshot.save(target, overwrite=True)
            times.append(time.monotonic() - started_s)
        return times, peak_mb() - idle, idle, target.stat().st_size / 1e6


def _measure_etcd() -> dict[str, float]:
    with etcd.running(1) as server, tempfile.TemporaryDirectory(prefix="etcd-bench-") as folder:
        connection = etcd.Connection(server.leader)
        connection.put_all(etcd_rows())
        connection.close()
        pid = next(iter(server.processes.values())).pid
        idle = resident_mb(pid)
        reset_peak(pid)
        target = Path(folder, "snap.db")
        times = [server.save_snapshot(target) for _ in range(PROCESSES * SAVES)]
        return {
            "etcd_save_s": statistics.median(times),
            "etcd_extra_mb": peak_mb(pid) - idle,
            "etcd_idle_mb": idle,
            "etcd_file_mb": target.stat().st_size / 1e6,
        }
