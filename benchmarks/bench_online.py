"""How long a write waits while an archive of a million rows replaces a running node's state.

One embedded node, its log on disk, and one thread that writes all the time. The archive is restored
with `--online` into the nearly empty node, and then again in the place of its own million rows.
"""

from __future__ import annotations

import tempfile
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from benchmarks.cluster import in_new_process
from benchmarks.filled import NEARLY_FULL, job_name
from benchmarks.report import Line, show
from heroctl_core.backup.save import write_view
from heroctl_core.base.codec import pack, pack_canonical
from heroctl_core.catalogue.access_control.authorization import OPERATOR
from heroctl_core.control_plane import ControlPlane
from heroctl_core.crypto.keys import generate_key_file, load_key_file
from heroctl_core.recovery.facts import RestoreOptions
from heroctl_core.snapshot.manifest import ManifestHeader
from heroctl_core.state.machine import StateMachine

CLUSTER_ID: Final = "0" * 32
LINES: Final = (
    Line("first_wait_ms", "into a nearly empty node: the longest write", "ms", at_most=500),
    Line("again_wait_ms", "in the place of a million rows: the longest write", "ms", at_most=500),
    Line("first_s", "into a nearly empty node: all of the restore", "s"),
    Line("again_s", "in the place of a million rows: all of the restore", "s"),
)


def main(as_json: bool) -> int:
    """Prints the figures of one node."""
    with tempfile.TemporaryDirectory(prefix="heroctl-bench-") as name:
        folder = Path(name)
        generate_key_file(folder / "key")
        in_new_process(make_archive, folder)
        figures = in_new_process(_restore, folder)
    return show((__doc__ or "").partition("\n")[0], LINES, figures, as_json=as_json)


def make_archive(folder: Path) -> None:
    """Writes `folder`/archive: a million jobs of a cluster named bench, for `folder`/key."""
    saved_machine(folder)


def saved_machine(folder: Path) -> tuple[StateMachine, ManifestHeader]:
    """What has these jobs, and what the archive says of itself."""
    spec = pack_canonical({"v": "x" * 200})
    stamp = {"created_ms": 1, "created_revision": 1, "modified_ms": 1, "revision": 1, "version": 1}
    row = pack(dict(sorted({**stamp, "labels": {}, "spec": spec}.items())))
    machine = StateMachine()
    rows = (("jobs", job_name(number), row) for number in range(NEARLY_FULL))
    machine.load(rows, revision=NEARLY_FULL, epoch=1, time_ms=1)
    now_ms = time.time_ns() // 1_000_000
    lineage = ((1, "0" * 16),)
    head = ManifestHeader(*("bench", CLUSTER_ID, lineage, 1, NEARLY_FULL, 1, 1, now_ms, 1, "node"))
    key = load_key_file(folder / "key")
    write_view(folder / "archive", machine.view(), head, [key], None, folder, b"")
    return machine, head


def _restore(folder: Path) -> dict[str, float]:
    figures = {}
    with ControlPlane.open(data_dir=folder / "node", key_file=folder / "key") as plane:
        for name in ("first", "again"):
            started = time.monotonic()
            with _writing(plane) as waits:
                options = RestoreOptions(confirm_cluster=CLUSTER_ID)
                plane.lifecycle.restore_online(folder / "archive", options, OPERATOR)
            figures[f"{name}_s"] = time.monotonic() - started
            figures[f"{name}_wait_ms"] = max(waits) * 1000
            assert plane.status().rows["jobs"] >= NEARLY_FULL
    return figures


@contextmanager
def _writing(plane: ControlPlane) -> Iterator[list[float]]:
    """The seconds of each write, one behind the other, until the block ends."""
    waits: list[float] = []
    done = threading.Event()

    def write() -> None:
        while not done.wait(0.002):
            started = time.monotonic()
            plane.jobs.put("probe", {"number": len(waits)})
            waits.append(time.monotonic() - started)

    thread = threading.Thread(target=write)
    thread.start()
    try:
        yield waits
    finally:
        done.set()
        thread.join()
