"""Locks on real processes: python -m tests.harness.locks --minutes 10

Three members of a cluster raise one counter, each only while it has the lock. Every few seconds the
one that leads is killed, or the holder stands still for longer than the lock lasts. A run is good
when no two of them believed in the lock at the same time, no step of the counter is lost, and it
goes on.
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
from itertools import cycle, takewhile
from pathlib import Path
from typing import Final

from heroctl_cli.cluster.local_cluster import find_free_ports
from heroctl_core.client.http_client import Client
from heroctl_core.crypto.keys import generate_key_file

from .lock_worker import LOCK
from .polling import wait

NAMES: Final = ("n1", "n2", "n3")
_PATIENCE_S: Final = 60.0
_STEPS_BETWEEN: Final = 500  # two things that go wrong, at most
_COUNTER: Final = f"/v1/settings/{LOCK}"
Span = tuple[float, float]


class Workers:
    """The processes, and what they print."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        generate_key_file(folder / "key")
        addresses = zip(NAMES, find_free_ports(len(NAMES)), strict=True)
        self._members = [f"{name}=127.0.0.1:{port}" for name, port in addresses]
        self._processes: dict[str, subprocess.Popen[bytes]] = {}

    def start(self, name: str) -> None:
        module = (sys.executable, "-m", "tests.harness.lock_worker")
        with self._printed(name).open("ab") as out, (self.folder / f"{name}.err").open("ab") as err:
            self._processes[name] = subprocess.Popen(
                [*module, str(self.folder), name, *self._members], stdout=out, stderr=err
            )

    def send(self, name: str, number: signal.Signals) -> None:
        """A signal; what is killed is gone when this returns."""
        self._processes[name].send_signal(number)
        if number == signal.SIGKILL:
            self._processes[name].wait()

    def close(self) -> None:
        for name in self._processes:
            self.send(name, signal.SIGKILL)

    def lines(self) -> list[list[str]]:
        """Every whole line that any of them printed."""
        texts = [self._printed(name).read_text() for name in NAMES if self._printed(name).exists()]
        return [line.split() for text in texts for line in text.split("\n")[:-1]]

    def leader(self) -> str:
        """The node that leads, once one does."""
        return str(self.ask("/v1/status", "leader"))

    def holder(self) -> str:
        """The node that has the lock, once one does."""
        return str(self.ask(f"/v1/locks/{LOCK}", "holder")).partition(",")[0]

    def count(self) -> int:
        """What the counter is at."""
        return int(str(self.ask(_COUNTER, "value")))

    def wait_steps(self, number: int) -> None:
        """Returns when the counter is so much higher."""
        wanted = self.count() + number
        wait(lambda: self.count() >= wanted, _PATIENCE_S)

    def ask(self, path: str, field: str) -> object:
        """What the first node says that knows it."""
        names = cycle(NAMES)

        def asked() -> list[object]:
            with Client(f"unix:{self.folder / next(names) / 'heroctl.sock'}", timeout_s=2) as node:
                found = node.get(path).body[field]
            return [] if found is None else [found]

        return wait(asked, _PATIENCE_S)[0]

    def _printed(self, name: str) -> Path:
        return self.folder / f"{name}.out"


def overlaps(lines: list[list[str]]) -> list[str]:
    """A sentence for each two holders that believed in the lock at the same time."""
    spans: dict[int, Span] = {}
    for kind, *rest in lines:
        if kind == "held":
            fence, at_s = int(rest[0]), float(rest[1])
            first_s, last_s = spans.get(fence, (at_s, at_s))
            spans[fence] = min(first_s, at_s), max(last_s, at_s)
    found, until_s = [], 0.0
    for fence, (first_s, last_s) in sorted(spans.items()):
        if first_s <= until_s:
            found.append(f"fence {fence} at {first_s}, while another one held it until {until_s}")
        until_s = max(until_s, last_s)
    return found


def run(
    folder: Path, kinds: Iterable[str], chance: random.Random, say: Callable[[str], object]
) -> tuple[Counter[str], list[str]]:
    """Counts of what happened, and a sentence for each thing that was wrong. `kinds` says what to
    do next: `killed` or `stopped`."""
    workers = Workers(folder)
    counts: Counter[str] = Counter()
    try:
        for name in NAMES:
            workers.start(name)
        workers.leader()
        with Client(f"unix:{folder / 'n1' / 'heroctl.sock'}") as node:
            node.write("PUT", _COUNTER, {"value": 0}, expect=0)
        for kind in kinds:
            name = _break(workers, kind, chance)
            counts[kind] += 1
            began_s = time.monotonic()
            workers.wait_steps(10)
            say(f"{name} {kind}: steps again after {time.monotonic() - began_s:.1f} s")
            workers.wait_steps(chance.randrange(_STEPS_BETWEEN))
        for name in NAMES:
            workers.send(name, signal.SIGUSR1)
        wait(lambda: workers.lines().count(["rests"]) == len(NAMES), _PATIENCE_S)
        found, lines = workers.count(), workers.lines()
    finally:
        workers.close()
    steps = Counter(kind for kind, *_ in lines)
    # Who was killed may have had no time to say that a step was done.
    wrong = overlaps(lines)
    if not steps["done"] <= found <= steps["done"] + steps["unknown"] + counts["killed"]:
        wrong.append(f"the counter is at {found}: {steps['done']} steps were acknowledged")
    counts |= Counter(steps=found, holders=len({line[1] for line in lines if line[0] == "held"}))
    return counts, wrong


def _break(workers: Workers, kind: str, chance: random.Random) -> str:
    """Kills the leader and starts it again, or stops the holder until another one has the lock."""
    if kind == "killed":
        name = workers.leader()
        workers.send(name, signal.SIGKILL)
        if chance.random() < 0.5:  # else it is back before the others have noticed
            wait(lambda: workers.leader() != name, _PATIENCE_S)
        workers.start(name)
    else:
        name = workers.holder()
        workers.send(name, signal.SIGSTOP)
        while workers.holder() != name:  # it gave the lock back just before
            workers.send(name, signal.SIGCONT)
            name = workers.holder()
            workers.send(name, signal.SIGSTOP)
        wait(lambda: workers.holder() != name, _PATIENCE_S)
        workers.send(name, signal.SIGCONT)
    return name


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--minutes", type=float, default=10.0)
    parser.add_argument("--seed", type=int, default=random.randrange(10**6))
    asked = parser.parse_args()
    print(f"seed {asked.seed}", flush=True)
    with tempfile.TemporaryDirectory() as folder:
        began_s = time.monotonic()

        def say(line: str) -> None:
            print(f"[{time.monotonic() - began_s:6.1f} s] {line}", flush=True)

        until = takewhile(
            lambda _: time.monotonic() < began_s + asked.minutes * 60,
            cycle(("killed", "stopped", "killed")),
        )
        counts, wrong = run(Path(folder), until, random.Random(asked.seed), say)
    print(", ".join(f"{number} {what}" for what, number in counts.items()))
    for violation in wrong:
        print(f"VIOLATION: {violation}")
    sys.exit(1 if wrong else 0)


if __name__ == "__main__":
    main()
