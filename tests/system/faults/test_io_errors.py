"""I/O errors injected below Python, into the real system calls."""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from heroctl_core.raft.log.entry_log import RaftLog

pytestmark = pytest.mark.system

EIO = 5
# Each input line runs one step, which prints one line.
PROGRAM = """
import sys
from heroctl_core.errors import FileFault, LogFault
from heroctl_core.base.files.atomic import write_atomic
from heroctl_core.raft.log.entry_log import RaftLog

log = RaftLog.create(sys.argv[1])
index = 1
for line in sys.stdin:
    try:
        if line == "file\\n":
            write_atomic(sys.argv[1] + ".file", b"new")
        else:
            index += 1
            log.append(b"x", index, 1)
            log.sync()
        print("ok", flush=True)
    except (FileFault, LogFault) as error:
        print(type(error).__name__, error, flush=True)
"""


class Steps:
    """The program in a process of its own, whose system calls can be made to fail."""

    def __init__(self, folder: Path, control: Path) -> None:
        self._control = control
        command = ["fiu-run", "-x", "-f", control, sys.executable, "-c", PROGRAM, folder]
        self.process = subprocess.Popen(
            command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
        )

    def step(self, what: str) -> str:
        """Run one step and return its output."""
        assert self.process.stdin is not None
        assert self.process.stdout is not None
        self.process.stdin.write(what + "\n")
        self.process.stdin.flush()
        return self.process.stdout.readline().strip()

    def inject(self, verb: str, call: str) -> None:
        """Makes a system call fail with EIO (`enable`), or work again (`disable`)."""
        order = f"{verb} name=posix/io/sync/{call}"
        if verb == "enable":
            order += f",failinfo={EIO}"
        pid = str(self.process.pid)
        subprocess.run(["fiu-ctrl", "-f", self._control, "-c", order, pid], check=True)


@pytest.fixture
def steps(tmp_path: Path) -> Iterator[Steps]:
    """Run the program on an empty directory."""
    running = Steps(tmp_path / "log", tmp_path / "control")
    yield running
    running.process.communicate(timeout=10)


def test_log_refuses_all_writes_after_failed_sync(steps: Steps, tmp_path: Path) -> None:
    assert steps.step("entry") == "ok"
    steps.inject("enable", "fdatasync")
    assert steps.step("entry").startswith("LogFault")
    steps.inject("disable", "fdatasync")
    response = steps.step("entry")
    assert response.startswith("LogFault")
    assert "input/output error" in response.lower()
    steps.process.kill()
    steps.process.wait()
    log = RaftLog.open(tmp_path / "log")
    assert log.last_index >= 2  # The acknowledged entry.
    log.close()


def test_failed_fsync_keeps_old_file(steps: Steps, tmp_path: Path) -> None:
    assert steps.step("file") == "ok"
    target = tmp_path / "log.file"
    target.write_bytes(b"old")
    steps.inject("enable", "fsync")
    response = steps.step("file")
    assert response.startswith("FileFault")
    assert str(target) in response
    assert target.read_bytes() == b"old"
    assert not (tmp_path / "log.file.partial").exists()
    steps.inject("disable", "fsync")
    assert steps.step("file") == "ok"
    assert target.read_bytes() == b"new"
