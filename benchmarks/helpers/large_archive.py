"""Write an archive of a million rows without running a node."""

from __future__ import annotations

import time
from pathlib import Path
from typing import Final

from benchmarks.helpers.preloaded_state import NEARLY_FULL, job_name
from heroctl_core.backup.runs.save import write_view
from heroctl_core.base.codec import pack, pack_canonical
from heroctl_core.crypto.keys import load_key_file
from heroctl_core.snapshot.manifest import ManifestHeader
from heroctl_core.state.machine import StateMachine

CLUSTER_ID: Final = "0" * 32


def make_archive(folder: Path) -> None:
    """Write `folder`/archive with a million jobs, encrypted with `folder`/key."""
    build_and_save_machine(folder)


def build_and_save_machine(folder: Path) -> tuple[StateMachine, ManifestHeader]:
    """Write the archive, and return its state machine and manifest header."""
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
