"""Raft snapshots of older formats must stay readable, because upgraded nodes start from them."""

from __future__ import annotations

import hashlib
import shutil
from pathlib import Path

from heroctl_core.raft.interface import Generation
from heroctl_core.raft.log.records import DumpRef
from heroctl_core.raft.snapshots.writer import load_dump

FOLDER = Path(__file__).parent
LINEAGE = (Generation(1, "aaaabbbbccccdddd"), Generation(2, "1234567890abcdef"))


def test_format_1_opens(tmp_path: Path) -> None:
    """It has three jobs, a secret and four requests, and no audit log."""
    name = "2-12345678-9-3.dump"
    shutil.copy(FOLDER / "format-1.dump", tmp_path / name)
    sha256 = hashlib.sha256((tmp_path / name).read_bytes()).hexdigest()
    machine = load_dump(tmp_path, DumpRef(9, 3, sha256, name), LINEAGE).machine
    assert (machine.count("jobs"), machine.count("secrets"), machine.revision) == (3, 1, 4)
    assert len(machine.dump().requests) == 4
    assert machine.audit.number == 0
