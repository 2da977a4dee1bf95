"""Stress a node's log and Raft snapshots with kills, failing system calls and corruption.

Each round ends by reading the data directory as a starting node would. Either every acknowledged
write is present, or the directory is refused with an error that says why and what to do.
Anything else raises AssertionError.
"""

from __future__ import annotations

import argparse
import errno
import json
import logging
import os
import random
import subprocess
import sys
import tempfile
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any, Final

from heroctl_core.base.files import atomic
from heroctl_core.errors import HeroctlError
from heroctl_core.node.control_plane import ControlPlane
from heroctl_core.raft.datadir.directory import DataDirectory
from heroctl_core.raft.datadir.header import Header
from heroctl_core.raft.datadir.stored_state import read_stored_state

from ..polling import wait
from .arguments import parse_count
from .storage_writer import SLOTS

_CALLS: Final = ("write", "pwrite", "fsync", "fdatasync", "posix_fallocate", "rename", "replace")
_FAULTS: Final = (  # (name, errno, is persistent)
    ("EIO", errno.EIO, False),
    ("ENOSPC", errno.ENOSPC, False),
    ("a disk that stays full", errno.ENOSPC, True),
)
_DUMP_TIMEOUT_S: Final = 10.0
# Low enough that even these small Raft snapshots are synced while they are written.
_UNSYNCED_BYTES: Final = 500


# -- Kills


def run_kill_rounds(directory: Path, rounds: int, rng: random.Random) -> Counter[str]:
    """Repeatedly kill a writing node at a random time during startup or under load."""
    counts: Counter[str] = Counter()
    acknowledged: dict[int, int] = {}  # The newest write number, by thread.
    for _ in range(rounds):
        lines = _run_and_kill(directory, rng.random(), opened=rng.random() < 0.8)
        counts["kills"] += 1
        if not lines:
            counts["before it had opened"] += 1
            continue
        _check_slots(json.loads(lines[0]), acknowledged)
        for line in lines[1:]:
            thread, number = map(int, line.split())
            acknowledged[thread] = max(number, acknowledged.get(thread, 0))
            counts["acknowledged writes"] += 1
    return counts


def _run_and_kill(directory: Path, after_s: float, *, opened: bool) -> list[str]:
    """Run the writer, kill it after `after_s` seconds, and return its complete lines.

    With `opened`, the time counts from when the writer has opened its data directory.
    """
    command = [sys.executable, "-m", "tests.harness.stress.storage_writer", str(directory)]
    with (
        tempfile.TemporaryFile() as stderr,
        subprocess.Popen(command, stdout=subprocess.PIPE, stderr=stderr) as process,
    ):
        assert process.stdout is not None
        output = process.stdout.readline() if opened else b""
        try:
            process.wait(after_s)
        except subprocess.TimeoutExpired:
            process.kill()
        else:
            stderr.seek(0)
            raise AssertionError(f"the node stopped itself: {stderr.read().decode()}")
        output += process.stdout.read()
    return [line.decode() for line in output.splitlines(keepends=True) if line.endswith(b"\n")]


def _check_slots(slots: list[list[int]], acknowledged: dict[int, int]) -> None:
    """Check that each slot holds its last acknowledged write or a newer one."""
    stored = {(thread, slot): number for thread, slot, number in slots}
    for thread, newest in acknowledged.items():
        for number in range(max(1, newest - SLOTS + 1), newest + 1):
            held = stored.get((thread, number % SLOTS), 0)
            assert held >= number, f"write {number} of thread {thread} is lost, {held} is there"


# -- Failing system calls


class FailingCalls:
    """A counter of write and sync calls that fails one of them, or all from that one on."""

    def __init__(self, at: int | None, error: int, *, stays: bool) -> None:
        self.count = 0
        self._at = at
        self._error = error
        self._stays = stays
        self._lock = threading.Lock()

    def wrap(self, call: Callable[..., Any]) -> Callable[..., Any]:
        def count_and_call(*arguments: Any, **keywords: Any) -> Any:
            with self._lock:
                number = self.count
                self.count = self.count + 1
            if self._at is not None and (number >= self._at if self._stays else number == self._at):
                raise OSError(self._error, os.strerror(self._error))
            return call(*arguments, **keywords)

        return count_and_call


@contextmanager
def fail_system_calls(
    at: int | None, error: int = 0, *, stays: bool = False
) -> Iterator[FailingCalls]:
    """Make system call number `at` fail within the block. With None, only count calls."""
    calls = FailingCalls(at, error, stays=stays)
    originals = {name: getattr(os, name) for name in _CALLS}
    unsynced_bytes = atomic.UNSYNCED_BYTES_MAX
    atomic.UNSYNCED_BYTES_MAX = _UNSYNCED_BYTES  # type: ignore[misc]
    for name, original in originals.items():
        setattr(os, name, calls.wrap(original))
    try:
        yield calls
    finally:
        atomic.UNSYNCED_BYTES_MAX = unsynced_bytes  # type: ignore[misc]
        for name, original in originals.items():
            setattr(os, name, original)


def run_failing_call_rounds(directory: Path, *, start: int = 0, step: int = 1) -> Counter[str]:
    """Fail every `step`-th system call of a workload in each way, and check for data loss."""
    counts: Counter[str] = Counter()
    with fail_system_calls(None) as calls:
        run_workload(directory / "count")
    for at in range(start, calls.count, step):
        for name, error, stays in _FAULTS:
            data_dir = directory / f"{at}-{error}-{stays}"
            with fail_system_calls(at, error, stays=stays):
                acknowledged = run_workload(data_dir)
            (data_dir / "suspect.json").unlink(missing_ok=True)  # Simulate a reboot.
            with ControlPlane.open(data_dir=data_dir) as plane:
                remaining = {job.name for job in plane.jobs.list()}
            lost = set(acknowledged) - remaining
            assert not lost, f"call {at} failed with {name}: {sorted(lost)} lost"
            counts[f"calls that failed with {name}"] += 1
            counts["acknowledged writes"] += len(acknowledged)
    return counts


def run_workload(directory: Path, jobs: int = 12) -> list[str]:
    """Run a node that writes jobs around a Raft snapshot. Return the acknowledged names."""
    acknowledged: list[str] = []

    def put_jobs(plane: ControlPlane, names: range) -> None:
        for number in names:
            plane.jobs.put(f"job-{number}", {"number": number})
            acknowledged.append(f"job-{number}")

    try:
        plane = ControlPlane.open(data_dir=directory)
    except HeroctlError:
        return acknowledged
    try:
        put_jobs(plane, range(jobs))
        _write_dump(plane)
        put_jobs(plane, range(jobs, jobs * 3 // 2))
    except HeroctlError as error:
        assert str(error), "the error has no message"
    finally:
        plane.close()
    return acknowledged


def _write_dump(plane: ControlPlane) -> None:
    """Make the node write a Raft snapshot, and wait until it finishes or fails."""
    node = plane._runtime.node
    assert node is not None
    plane._runtime.call(node.begin_dump).result()
    wait(lambda: not node.compaction.dumps.is_writing or plane.fault is not None, _DUMP_TIMEOUT_S)


# -- Corruption


def corrupt_files(directory: Path, places: int, rng: random.Random) -> Counter[str]:
    """Flip a bit in and truncate each file of a stopped node, at `places` random offsets."""
    acknowledged = run_workload(directory, 60)
    with closing(DataDirectory.open_existing(directory)) as data:
        header = data.header
        generation = data.generation_directory
    assert header is not None
    counts: Counter[str] = Counter()
    paths = sorted([*(generation / "log").iterdir(), *(generation / "dumps").iterdir()])
    for path in paths:
        original = path.read_bytes()
        used = len(original.rstrip(b"\0")) + 64
        for _ in range(places):
            at = rng.randrange(min(used, len(original)))
            bit = rng.randrange(8)
            flipped = original[:at] + bytes([original[at] ^ 1 << bit]) + original[at + 1 :]
            for changed in (flipped, original[:at]):
                path.write_bytes(changed)
                counts[
                    _check_stored_state(generation, header, acknowledged, f"{path.name} at {at}")
                ] += 1
        path.unlink()
        assert _check_stored_state(generation, header, acknowledged, path.name) == "refused"
        path.write_bytes(original)
    assert _check_stored_state(generation, header, acknowledged, "as it was") == "taken whole"
    return counts


def _check_stored_state(
    generation: Path, header: Header, acknowledged: list[str], description: str
) -> str:
    """Check that the state loads completely or is refused with a hint, and return which."""
    try:
        machine = read_stored_state(generation, header, include_uncommitted=False).machine
    except HeroctlError as error:
        assert error.message and error.hint, f"{description}: refused without a hint: {error}"
        return "refused"
    lost = [name for name in acknowledged if machine.get("jobs", name) is None]
    assert not lost, f"{description} was damaged: {lost} silently lost"
    return "taken whole"


def main(arguments: Sequence[str] | None = None) -> int:
    """Run all three stages and return 0. Raise AssertionError if anything was lost."""
    parser = argparse.ArgumentParser(prog="scripts/faults storage", description=__doc__)
    parser.add_argument("--kills", type=int, default=500, metavar="N", help="kill count (500)")
    parser.add_argument(
        "--places", type=int, default=2000, metavar="N", help="damaged places per file (2000)"
    )
    parser.add_argument(
        "--step", type=parse_count, default=1, metavar="N", help="every Nth call fails (1)"
    )
    parser.add_argument("--seed", type=int, default=1, metavar="S", help="random seed (1)")
    options = parser.parse_args(arguments)
    rng = random.Random(options.seed)
    logging.disable(logging.CRITICAL)  # Every injected fault would be logged.
    with tempfile.TemporaryDirectory(prefix="storage-") as name:
        directory = Path(name)
        parts: dict[str, Callable[[], Counter[str]]] = {
            "damage": lambda: corrupt_files(directory / "damage", options.places, rng),
            "failing calls": lambda: run_failing_call_rounds(
                directory / "calls", step=options.step
            ),
            "kills": lambda: run_kill_rounds(directory / "kills", options.kills, rng),
        }
        for part, run in parts.items():
            began_s = time.monotonic()
            counted = ", ".join(
                f"{count} {description}" for description, count in sorted(run().items())
            )
            print(
                f"{part}: {counted}; nothing lost; {time.monotonic() - began_s:.0f} s", flush=True
            )
    return 0


if __name__ == "__main__":
    sys.exit(main())
