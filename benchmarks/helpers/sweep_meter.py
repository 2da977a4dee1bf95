"""Measure the CPU time of an operation, and how long it holds up another process's writes."""

from __future__ import annotations

import multiprocessing
import os
import resource
import subprocess
import sys
import time
from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

from benchmarks.helpers.cluster import TIMEOUT_S, read_process_cpu_s
from heroctl_core import Client
from tests.harness.polling import wait

_WRITE_PAUSE_S: Final = 0.03


@dataclass(frozen=True, slots=True)
class Cost:
    """The CPU seconds of the caller and the nodes, and the node's most during another write."""

    cpu_s: float
    stall_s: float


class Meter:
    """Measures operations on the nodes `pids`. The first has the socket `address`."""

    def __init__(self, address: str, pids: Collection[int]) -> None:
        context = multiprocessing.get_context("spawn")
        self._pids = {os.getpid(), *pids}
        self._is_measuring = context.Event()
        self._stall_s = context.Value("d", 0.0)
        self._write_count = context.Value("q", 0)
        arguments = address, next(iter(pids)), self._is_measuring, self._stall_s, self._write_count
        self.writer = context.Process(target=_write_steadily, args=arguments)

    def measure(self, run: Callable[[], object], *, has_writer: bool = True) -> Cost:
        """Run an operation. Its CPU time includes the nodes' work for the other writer."""
        self._stall_s.value = 0.0
        if has_writer:
            self._is_measuring.set()
        before_s = self._read_cpu_s()
        run()
        cpu_s = self._read_cpu_s() - before_s
        if has_writer:
            self.wait_for_write()  # It may have been held up until now.
        return Cost(cpu_s, self._stall_s.value)

    def wait_for_write(self) -> None:
        """Wait until the other process completes a write, and then let it rest."""
        count = self._write_count.value
        self._is_measuring.set()
        wait(lambda: self._write_count.value > count, TIMEOUT_S)
        self._is_measuring.clear()

    def _read_cpu_s(self) -> float:
        commands = resource.getrusage(resource.RUSAGE_CHILDREN)
        return commands.ru_utime + commands.ru_stime + sum(map(read_process_cpu_s, self._pids))


@contextmanager
def open_meter(socket: Path, pids: Collection[int]) -> Iterator[Meter]:
    """Return a meter whose other writer is ready."""
    meter = Meter(f"unix:{socket}", pids)
    meter.writer.start()
    try:
        meter.wait_for_write()
        yield meter
    finally:
        meter.writer.kill()
        meter.writer.join()


def _write_steadily(address: str, pid: int, is_measuring: Any, stall_s: Any, count: Any) -> None:
    with Client(address).within(TIMEOUT_S) as client:
        while is_measuring.wait():
            before_s = read_process_cpu_s(pid)
            client.settings.put("other-writer", count.value)
            stall_s.value = max(stall_s.value, read_process_cpu_s(pid) - before_s)
            count.value += 1
            time.sleep(_WRITE_PAUSE_S)


def run_command(
    environment: Mapping[str, str], *words: object, codes: Collection[int] = (0,)
) -> None:
    """Run `heroctl`, and raise RuntimeError unless it exits with one of the `codes`."""
    command = [sys.executable, "-m", "heroctl_cli", *map(str, words)]
    done = subprocess.run(
        command, env=os.environ | environment, capture_output=True, timeout=TIMEOUT_S, check=False
    )
    if done.returncode not in codes:
        output = (done.stdout + done.stderr).decode()[-2000:]
        raise RuntimeError(f"heroctl {command[3:6]} exited with {done.returncode}: {output}")
