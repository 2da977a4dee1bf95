"""Stress-test locks on real processes.

Three cluster members increment one counter, each only while it holds the lock. Every few seconds
the leader is killed, or the holder is paused for longer than the lock's TTL. A run passes if no two
members believed they held the lock at the same time, no increment is lost, and the counter keeps
advancing.
"""

from __future__ import annotations

import argparse
import random
import signal
import subprocess
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Callable, Iterable
from itertools import chain, cycle, takewhile
from pathlib import Path
from typing import Final

from heroctl_core import Client
from heroctl_core.base.local_ports import find_free_ports
from heroctl_core.crypto.keys import generate_key_file

from ..polling import wait
from .lock_worker import LOCK

NAMES: Final = ("n1", "n2", "n3")
_TIMEOUT_S: Final = 60.0
_STEPS_BETWEEN: Final = 500  # The maximum number of increments between two faults.
_COUNTER: Final = f"/v1/settings/{LOCK}"
Span = tuple[float, float]


class Workers:
    """The worker processes and their output."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        generate_key_file(directory / "key")
        addresses = zip(NAMES, find_free_ports(len(NAMES)), strict=True)
        self._members = [f"{name}=127.0.0.1:{port}" for name, port in addresses]
        self._processes: dict[str, subprocess.Popen[bytes]] = {}

    def start(self, name: str) -> None:
        module = (sys.executable, "-m", "tests.harness.stress.lock_worker")
        with (
            self._get_output_path(name).open("ab") as out,
            (self.directory / f"{name}.err").open("ab") as err,
        ):
            self._processes[name] = subprocess.Popen(
                [*module, str(self.directory), name, *self._members], stdout=out, stderr=err
            )

    def send_signal(self, name: str, number: signal.Signals) -> None:
        """Send a signal to a worker. For SIGKILL, wait until it has exited."""
        self._processes[name].send_signal(number)
        if number == signal.SIGKILL:
            self._processes[name].wait()

    def close(self) -> None:
        for name in self._processes:
            self.send_signal(name, signal.SIGKILL)

    def read_lines(self) -> list[list[str]]:
        """Return every complete line that the workers printed, split into words."""
        texts = [
            self._get_output_path(name).read_text()
            for name in NAMES
            if self._get_output_path(name).exists()
        ]
        return [line.split() for text in texts for line in text.split("\n")[:-1]]

    def wait_for_leader(self) -> str:
        """Wait for a leader and return its name."""
        return str(self.poll_field("/v1/status", "leader"))

    def wait_for_holder(self) -> str:
        """Wait until a node holds the lock and return its name."""
        return str(self.poll_field(f"/v1/locks/{LOCK}", "holder")).partition(",")[0]

    def read_counter(self) -> int:
        """Return the value of the counter."""
        return int(str(self.poll_field(_COUNTER, "value")))

    def wait_for_increments(self, number: int) -> None:
        """Wait until the counter has increased by `number`."""
        target = self.read_counter() + number
        wait(lambda: self.read_counter() >= target, _TIMEOUT_S)

    def poll_field(self, path: str, field: str) -> object:
        """Poll the nodes in turn and return the first non-null value of a response field."""
        names = cycle(NAMES)

        def query_next_node() -> list[object]:
            with Client(
                f"unix:{self.directory / next(names) / 'heroctl.sock'}", fail_fast=True
            ).within(2) as node:
                value = node.get(path).body[field]
            return [] if value is None else [value]

        return wait(query_next_node, _TIMEOUT_S)[0]

    def _get_output_path(self, name: str) -> Path:
        return self.directory / f"{name}.out"


def find_overlapping_holders(lines: list[list[str]]) -> list[str]:
    """Describe each case in which two workers believed they held the lock at once."""
    spans: dict[int, Span] = {}
    for kind, *rest in lines:
        if kind == "held":
            fence = int(rest[0])
            at_s = float(rest[1])
            first_s, last_s = spans.get(fence, (at_s, at_s))
            spans[fence] = min(first_s, at_s), max(last_s, at_s)
    violations = []
    until_s = 0.0
    for fence, (first_s, last_s) in sorted(spans.items()):
        if first_s <= until_s:
            violations.append(
                f"fence {fence} at {first_s}, while another one held it until {until_s}"
            )
        until_s = max(until_s, last_s)
    return violations


def run(
    directory: Path, kinds: Iterable[str], rng: random.Random, log: Callable[[str], object]
) -> tuple[Counter[str], list[str]]:
    """Inject the faults in `kinds` and return event counts and violations.

    Each kind is `killed` or `stopped`.
    """
    workers = Workers(directory)
    counts: Counter[str] = Counter()
    try:
        for name in NAMES:
            workers.start(name)
        workers.wait_for_leader()
        socket = directory / "n1" / "heroctl.sock"
        wait(socket.exists, _TIMEOUT_S)  # The other two nodes can elect a leader before n1 serves.
        with Client(f"unix:{socket}") as node:
            node.request("PUT", _COUNTER, body={"value": 0}, expect=0)
        for kind in kinds:
            name = _inject_fault(workers, kind, rng)
            counts[kind] += 1
            began_s = time.monotonic()
            workers.wait_for_increments(10)
            log(f"{name} {kind}: steps again after {time.monotonic() - began_s:.1f} s")
            workers.wait_for_increments(rng.randrange(_STEPS_BETWEEN))
        for name in NAMES:
            workers.send_signal(name, signal.SIGUSR1)
        wait(lambda: workers.read_lines().count(["rests"]) == len(NAMES), _TIMEOUT_S)
        final_count = workers.read_counter()
        lines = workers.read_lines()
    finally:
        workers.close()
    steps = Counter(kind for kind, *_ in lines)
    # A killed worker may not have had time to report its last increment.
    violations = find_overlapping_holders(lines)
    if not steps["done"] <= final_count <= steps["done"] + steps["unknown"] + counts["killed"]:
        violations.append(
            f"the counter is at {final_count}: {steps['done']} steps were acknowledged"
        )
    counts |= Counter(
        steps=final_count, holders=len({line[1] for line in lines if line[0] == "held"})
    )
    return counts, violations


def _inject_fault(workers: Workers, kind: str, rng: random.Random) -> str:
    """Kill and restart the leader, or pause the holder until another node has the lock."""
    if kind == "killed":
        name = workers.wait_for_leader()
        workers.send_signal(name, signal.SIGKILL)
        if rng.random() < 0.5:  # Otherwise it restarts before the others notice.
            wait(lambda: workers.wait_for_leader() != name, _TIMEOUT_S)
        workers.start(name)
    else:
        name = workers.wait_for_holder()
        workers.send_signal(name, signal.SIGSTOP)
        while workers.wait_for_holder() != name:  # It released the lock just before the signal.
            workers.send_signal(name, signal.SIGCONT)
            name = workers.wait_for_holder()
            workers.send_signal(name, signal.SIGSTOP)
        wait(lambda: workers.wait_for_holder() != name, _TIMEOUT_S)
        workers.send_signal(name, signal.SIGCONT)
    return name


def main() -> None:
    parser = argparse.ArgumentParser(prog="scripts/faults locks", description=__doc__)
    parser.add_argument("--minutes", type=float, default=10.0, metavar="M", help="duration (10)")
    parser.add_argument(
        "--seed", type=int, default=random.randrange(10**6), metavar="S", help="random seed"
    )
    options = parser.parse_args()
    print(f"seed {options.seed}", flush=True)
    with tempfile.TemporaryDirectory() as directory:
        began_s = time.monotonic()

        def log(line: str) -> None:
            print(f"[{time.monotonic() - began_s:6.1f} s] {line}", flush=True)

        further = takewhile(
            lambda _: time.monotonic() < began_s + options.minutes * 60,
            cycle(("stopped", "killed", "killed")),
        )
        faults = chain(["killed"], further)  # A run without a fault would pass without evidence.
        counts, violations = run(Path(directory), faults, random.Random(options.seed), log)
    print(", ".join(f"{number} {what}" for what, number in counts.items()))
    for violation in violations:
        print(f"VIOLATION: {violation}")
    sys.exit(1 if violations else 0)


if __name__ == "__main__":
    main()
