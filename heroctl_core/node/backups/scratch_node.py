"""The scratch node of a restore test: a temporary node that is restored and checked.

It runs in a separate process on the same machine, so a second state takes neither memory nor GIL
time from the live node. It has a new cluster id, no listener and no peers, so it is isolated from
every other node. `python -m heroctl_core.scratch_process` reads its task from stdin, which holds
only the paths of key files, never the keys.
"""

from __future__ import annotations

import json
import signal
import subprocess
import threading
from collections.abc import Sequence
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, Final

from ...base.files.secret_files import resolve_credential_path
from ...base.hosts import find_interpreter
from ...base.interpreter import trim_heap
from ...base.portable import raise_oom_score
from ...client.wire import parse_problem
from ...errors import NodeFault
from ...recovery.applying.target import RestoreTestResult
from ...services.backup_records.backup_records import Check
from ...snapshot.manifest import MadeOf

_KILLED: Final = -9  # The status after SIGKILL, a name that Windows does not define.
_STOPPED: Final = (-signal.SIGTERM, -signal.SIGINT)
_SHUTDOWN_WAIT_S: Final = 30.0


class ScratchProcess:
    """A runner of scratch tasks, one at a time, each in a child process."""

    def __init__(self) -> None:
        self._process: subprocess.Popen[str] | None = None
        self._closed = threading.Event()
        self._run_lock = threading.Lock()

    def run(self, **task: object) -> Any:
        """Run one task in a child process and return its JSON result.

        Raise the error that the process reports, or NodeFault if it exits without reporting one.
        """
        with self._run_lock:
            trim_heap()  # The child cannot use the memory that this process has merely freed.
            return self._run_child(task)

    def _run_child(self, task: dict[str, object]) -> Any:
        self._process = subprocess.Popen(
            # -P keeps the working directory off sys.path. The process reads the backup key, and
            # other users may be able to write to that directory.
            [find_interpreter(), "-P", "-m", "heroctl_core.scratch_process"],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
        )
        # If memory runs out, the live node must survive. The child cannot do this itself, because
        # its imports may already use up what is left.
        raise_oom_score(self._process.pid)
        stdout, stderr = self._process.communicate(json.dumps(task, default=str))
        if self._process.returncode in _STOPPED:
            # systemd and Ctrl-C signal the node and its child together. The node must notice its
            # own shutdown first, or a clean stop would be recorded as an inconclusive test.
            self._closed.wait(_SHUTDOWN_WAIT_S)
        if self._process.returncode:
            is_killed = self._process.returncode == _KILLED
            last_line = (stderr.strip().splitlines() or ["no error output"])[-1]
            raise NodeFault(
                f"the scratch node exited with status {self._process.returncode}: {last_line}",
                hint="it was killed; check whether memory ran out" if is_killed else None,
            )
        result = json.loads(stdout)
        if result and "reason" in result:
            raise parse_problem(result)
        return result

    def close(self) -> None:
        """Kill the child process. This is thread-safe."""
        self._closed.set()
        if self._process is not None:
            self._process.kill()


class ScratchNode:
    """A restore test target that runs on the local machine."""

    name = "scratch node"

    def __init__(self, key_files: Sequence[Path], spool_dir: Path) -> None:
        """Use `key_files` to decrypt archives, and create the node's directory in `spool_dir`."""
        self._key_files = list(map(resolve_credential_path, key_files))
        self._spool_dir = spool_dir
        self._process = ScratchProcess()
        self.close = self._process.close  # A test that is interrupted by this has no verdict.

    def test_archive(self, archive: Path) -> RestoreTestResult:
        """Restore and check an archive in a temporary node, then delete the node."""
        with TemporaryDirectory(prefix="restore-test-", dir=self._spool_dir) as directory:
            result = self._process.run(archive=archive, folder=directory, key_files=self._key_files)
        return RestoreTestResult(
            tuple(Check(**check) for check in result["checks"]), result["seconds"]
        )


class ScratchReplayer:
    """A replayer of change segments that runs outside the live node's process."""

    def __init__(self, key_files: Sequence[Path]) -> None:
        """Use `key_files` for the snapshot, the change segments and the new archive."""
        self._key_files = list(map(resolve_credential_path, key_files))
        self._process = ScratchProcess()
        self.close = self._process.close

    def replay_segments(self, snapshot: Path, segments_dir: Path, file: Path) -> MadeOf | None:
        """Replay the segments in `segments_dir` onto `snapshot` and write the archive `file`."""
        result = self._process.run(
            archive=snapshot, pieces=segments_dir, file=file, key_files=self._key_files
        )
        return MadeOf(**result) if result else None
