"""Cut the power of a real ext4 file system while a node makes large writes. Requires root.

The file system is an image on a loop device, and no other one is touched. Each run shuts it down
without flushing, kills the node, mounts the image again and starts a new node. The start must
succeed, and every acknowledged write must have its exact value. Any other write may be old or new.
A data directory lives through several runs, and some starts lose power too.

What the kernel has sent to the loop device survives, so this does not imitate a drive that loses or
reorders the content of its cache. The seed decides the values, but not the exact instants.
"""

from __future__ import annotations

import argparse
import json
import os
import random
import signal
import subprocess
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import IO, Final

from ..injectors.ext4_image import Ext4Image, ImageError, enter_private_mount_namespace
from ..polling import wait
from .arguments import parse_count
from .power_node import compute_digest, make_value

_IMAGE_BYTES: Final = 1024**3
_RUNS_PER_DIRECTORY: Final = 8
_WRITES_MAX: Final = 300  # Before a power failure. They fill almost two log segments.
_DELAY_MAX_S: Final = 0.02  # After those writes. It spans several syncs.
# Fewer than one in ten random instants tear a write, so this share waits for a busy device.
_BUSY_DEVICE_SHARE: Final = 0.7
_INTERRUPTED_START_SHARE: Final = 0.3
_SCAN_PROGRAM: Final = """
import pathlib, sys
from heroctl_core.raft.log.scan import scan_log
(directory,) = pathlib.Path(sys.argv[1]).rglob("log")
scan = scan_log(directory)
print(scan.torn_bytes, scan.segments[0].number, scan.segments[-1].number)
"""


class PowerViolation(Exception):
    """A node failed, or started with the wrong rows."""


class PoweredNode:
    """A running process of power_node.py. Its output goes to a pipe, which survives the image."""

    def __init__(self, process: subprocess.Popen[str], stderr: IO[str]) -> None:
        self._process = process
        self._stderr = stderr

    def read_line(self) -> str:
        """Wait for the next line. Raise PowerViolation if the node exits first."""
        assert self._process.stdout is not None
        line = self._process.stdout.readline()
        if not line.endswith("\n"):
            raise PowerViolation(self._describe_exit())
        return line

    def start_writing(self, seed: str) -> None:
        print(seed, file=self._process.stdin, flush=True)

    def run_for(self, duration_s: float) -> None:
        """Let the node run. Raise PowerViolation if it exits meanwhile."""
        with suppress(subprocess.TimeoutExpired):
            self._process.wait(duration_s)
        self.raise_if_exited()

    def has_exited(self) -> bool:
        return self._process.poll() is not None

    def raise_if_exited(self) -> None:
        if self.has_exited():
            raise PowerViolation(self._describe_exit())

    def kill(self) -> list[str]:
        """Kill the node, and return the complete lines that have not been read."""
        assert self._process.stdout is not None
        self._process.kill()
        self._process.wait()
        return [line for line in self._process.stdout if line.endswith("\n")]

    def _describe_exit(self) -> str:
        status = self._process.wait()
        cause = signal.Signals(-status).name if status < 0 else f"status {status}"
        self._stderr.seek(0)
        return f"the node exited with {cause}\n{self._stderr.read()}".strip()


class PowerRuns:
    """Consecutive power failures of one data directory on a mounted image."""

    def __init__(self, image: Ext4Image, rng: random.Random, counts: Counter[str]) -> None:
        self._image = image
        self._rng = rng
        self._counts = counts
        self._data_dir = image.mount_point / "data"
        self._rows: dict[str, str] = {}  # The digests that the last start found, by key.
        self._seed = ""  # Of the writes since that start.
        self._acknowledged: set[str] = set()  # The keys of those writes.
        self._start_s = 0.02  # How long the last start took.
        self._first_segment = 1
        self._last_segment = 1

    def run(self, runs: int) -> None:
        """Cut the power during writes `runs` times. Raise PowerViolation at the first failure."""
        for _ in range(runs):
            with self._start_and_check() as node:
                self._counts["runs"] += 1
                self._interrupt_writes(node)
            self._boot()
            self._count_log_changes()
        with self._start_and_check():
            pass

    @contextmanager
    def _spawn(self) -> Iterator[PoweredNode]:
        """Run a node within the block, which begins when the node starts to open its directory."""
        command = [sys.executable, "-m", "tests.harness.stress.power_node", str(self._data_dir)]
        pipe = subprocess.PIPE
        with (
            tempfile.TemporaryFile("w+") as stderr,
            subprocess.Popen(command, stdin=pipe, stdout=pipe, stderr=stderr, text=True) as process,
        ):
            try:
                node = PoweredNode(process, stderr)
                node.read_line()
                yield node
            finally:
                process.kill()
                process.wait()

    @contextmanager
    def _start_and_check(self) -> Iterator[PoweredNode]:
        """Run a node whose rows have been checked. Sometimes interrupt another start first."""
        if self._rng.random() < _INTERRUPTED_START_SHARE:
            self._interrupt_start()
            self._boot()
        with self._spawn() as node:
            began_s = time.monotonic()
            with self._count_failed_start():
                node.read_line()
                self._start_s = time.monotonic() - began_s
                rows = json.loads(node.read_line())
            self._check_rows(rows)
            yield node

    @contextmanager
    def _count_failed_start(self) -> Iterator[None]:
        try:
            yield
        except PowerViolation as error:
            self._counts["failed starts"] += 1
            raise PowerViolation(f"a start failed: {error}") from None

    def _interrupt_start(self) -> None:
        with self._spawn() as node, self._count_failed_start():
            node.run_for(self._rng.uniform(0, self._start_s))
            self._image.shut_down()
            has_opened = bool(node.kill())
        self._counts["interrupted starts"] += not has_opened

    def _interrupt_writes(self, node: PoweredNode) -> None:
        self._seed = self._rng.randbytes(8).hex()
        node.start_writing(self._seed)
        lines = [node.read_line() for _ in range(self._rng.randint(1, _WRITES_MAX))]
        node.run_for(self._rng.uniform(0, _DELAY_MAX_S))
        if self._rng.random() < _BUSY_DEVICE_SHARE:
            wait(lambda: self._image.is_writing() or node.has_exited(), every_s=0)
        node.raise_if_exited()
        failed_at_ns = time.monotonic_ns()
        self._image.shut_down()
        lines += node.kill()
        # An fdatasync that overlaps the shutdown can succeed although ext4 drops its data. After a
        # real power failure, no process would be left to acknowledge that write.
        self._acknowledged = {
            key for key, time_ns in map(str.split, lines) if int(time_ns) < failed_at_ns
        }

    def _boot(self) -> None:
        self._image.unmount()
        self._image.mount()

    def _count_log_changes(self) -> None:
        """Count what the run left in the log, to show that the scenario reaches these states."""
        # A scan that crashes must not end the scenario. The next start reports the problem.
        command = [sys.executable, "-c", _SCAN_PROGRAM, str(self._data_dir)]
        result = subprocess.run(command, capture_output=True, text=True, check=False)
        if result.returncode != 0:
            self._counts["unreadable logs"] += 1
            return
        torn_bytes, first_segment, last_segment = map(int, result.stdout.split())
        self._counts["torn writes"] += torn_bytes > 0
        self._counts["compactions"] += first_segment > self._first_segment
        self._counts["new segments"] += last_segment > self._last_segment
        self._first_segment = first_segment
        self._last_segment = last_segment

    def _check_rows(self, rows: dict[str, str]) -> None:
        """Check that each row has its new value, or its old one if no write was acknowledged."""
        lost = []
        for key in sorted({*rows, *self._rows, *self._acknowledged}):
            is_old = rows.get(key) == self._rows.get(key)
            if is_old and key not in self._acknowledged:
                continue
            if rows.get(key) != compute_digest(make_value(self._seed, key)):
                lost.append(key)
        self._counts["acknowledged writes"] += len(self._acknowledged)
        self._counts["lost"] += len(lost)
        if lost:
            raise PowerViolation(f"{len(lost)} rows are lost or wrong, such as {lost[0]}")
        self._rows = rows


def run_power_failures(directory: Path, runs: int, seed: int) -> Counter[str]:
    """Make `runs` runs on images in `directory`. Print each violation, and keep its image."""
    counts: Counter[str] = Counter()
    number = 0
    # A node that never starts makes no run, so violations also end the loop.
    while counts["runs"] < runs and counts["violations"] < runs:
        number += 1
        image = Ext4Image(directory / f"{number}.img", directory / "disk")
        scenario = PowerRuns(image, random.Random(f"{seed} {number}"), counts)
        is_kept = False
        try:
            image.create(_IMAGE_BYTES)
            image.mount()
            scenario.run(min(_RUNS_PER_DIRECTORY, runs - counts["runs"]))
        except PowerViolation as error:
            is_kept = True
            counts["violations"] += 1
            print(f"run {counts['runs']}, in {image.path}: {error}", flush=True)
        finally:
            if image.mount_point.is_mount():
                image.unmount()
            if not is_kept:
                image.path.unlink(missing_ok=True)
    return counts


def format_summary(counts: Counter[str]) -> str:
    return (
        f"{counts['runs']} runs: {counts['acknowledged writes']} acknowledged writes checked, "
        f"{counts['lost']} lost, {counts['failed starts']} failed starts\n"
        f"{counts['torn writes']} runs left a torn write in the log, "
        f"{counts['new segments']} began a segment, {counts['compactions']} deleted one, "
        f"{counts['unreadable logs']} left it unreadable\n"
        f"{counts['interrupted starts']} more power failures interrupted a start"
    )


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the scenario. Return 0 if every start succeeded and nothing was lost, otherwise 1."""
    parser = argparse.ArgumentParser(prog="scripts/faults power", description=__doc__)
    parser.add_argument(
        "--runs", type=parse_count, default=200, metavar="N", help="run count (200)"
    )
    parser.add_argument("--seed", type=int, default=None, metavar="S", help="random seed")
    options = parser.parse_args(arguments)
    if os.geteuid() != 0:
        sys.exit(f"error: {parser.prog} needs root, because it mounts an image; run it with sudo")
    if not Path("/dev/loop-control").exists():
        sys.exit(f"error: {parser.prog} needs loop devices; run it on Linux, outside a container")
    seed = int.from_bytes(os.urandom(4)) if options.seed is None else options.seed
    print(f"{parser.prog} --runs {options.runs} --seed {seed}", flush=True)
    directory = Path(tempfile.mkdtemp(prefix="heroctl-power-"))
    try:
        enter_private_mount_namespace()
        counts = run_power_failures(directory, options.runs, seed)
    except ImageError as error:
        sys.exit(f"error: {error}")
    finally:
        with suppress(OSError):
            (directory / "disk").rmdir()
        with suppress(OSError):  # The images of violations stay.
            directory.rmdir()
    print(format_summary(counts))
    return 1 if counts["violations"] else 0


if __name__ == "__main__":
    sys.exit(main())
