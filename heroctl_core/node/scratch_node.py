"""The scratch node of a restore test: a node of its own that is restored, asked, and thrown away.

It runs in a process of its own on the same machine, so that neither the memory nor the interpreter
of the live node has to carry a second state. It has a new cluster id, no listener and no peers:
nobody can find it, and it can find nobody. `python -m heroctl_core.scratch_process` reads what to
do from stdin; keys are only named there, by their files.
"""

from __future__ import annotations

import json
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from ..catalogue.backup_records import Check
from ..client.wire import error_of
from ..errors import NodeFault
from ..recovery.target import DrillResult
from ..snapshot.manifest import MadeOf


class ScratchProcess:
    """Does one piece of work at a time in a process of its own."""

    def __init__(self) -> None:
        self._process: subprocess.Popen[str] | None = None

    def run(self, **work: object) -> Any:
        """What it found; the error that it ended with, or NodeFault when it said none."""
        self._process = subprocess.Popen(
            # -P: it gets the backup key, and others may write in the folder where we stand.
            [sys.executable, "-P", "-m", "heroctl_core.scratch_process"],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
        )
        told, faults = self._process.communicate(json.dumps(work, default=str))
        if self._process.returncode:
            last = (faults.strip().splitlines() or ["it said nothing"])[-1]
            raise NodeFault(f"the scratch node ended with {self._process.returncode}: {last}")
        found = json.loads(told)
        if found and "reason" in found:
            raise error_of(found)
        return found

    def close(self) -> None:
        """Ends it. Any thread."""
        if self._process is not None:
            self._process.kill()


class ScratchNode:
    """The target of restore tests that needs nothing but this machine."""

    name = "scratch node"

    def __init__(self, key_files: Sequence[Path], folder: Path) -> None:
        """`key_files` open the archives; the node lives in a new folder below `folder`."""
        self._key_files = key_files
        self._folder = folder
        self._process = ScratchProcess()
        self.close = self._process.close  # a test that waits for it has no verdict

    def test(self, archive: Path) -> DrillResult:
        """See recovery/target.py."""
        with TemporaryDirectory(prefix="restore-test-", dir=self._folder) as folder:
            found = self._process.run(archive=archive, folder=folder, key_files=self._key_files)
        return DrillResult(tuple(Check(**each) for each in found["checks"]), found["seconds"])


class ScratchRebuild:
    """Adds changes to a snapshot without a second state in the memory of the live node."""

    def __init__(self, key_files: Sequence[Path]) -> None:
        """`key_files` open both, and the archive that is made."""
        self._key_files = key_files
        self._process = ScratchProcess()
        self.close = self._process.close

    def add(self, snapshot: Path, pieces: Path, file: Path) -> MadeOf | None:
        """See recovery/target.py."""
        found = self._process.run(
            archive=snapshot, pieces=pieces, file=file, key_files=self._key_files
        )
        return MadeOf(**found) if found else None
