"""Measure how long a dead holder keeps a lock of 15 s while the leader stalls for 2 s in every ten.

Three embedded members run in real time. A follower acquires the lock and is killed immediately,
which leaves it the whole TTL. The other follower waits for that lock. It and the leader also keep
locks of their own, one from `lock` and one from `locks.hold`. A stall is a call that holds the GIL.
"""

from __future__ import annotations

import json
import select
import subprocess
import sys
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

from heroctl_core import generate_key_file
from heroctl_core.base.local_ports import find_free_ports

from .polling import DEADLINE_S, wait

_STALL_S: Final = 2
_PERIOD_S: Final = 10
_PERIODS_MIN: Final = 3  # The live holders must last for two TTLs.
_PERIODS_MAX: Final = 6
_PROGRAM: Final = Path(__file__).parent / "programs" / "stalling_member.py"


@dataclass(frozen=True, slots=True)
class StallResult:
    """The outcome of one measurement."""

    freed_after_s: float | None  # From the kill until the waiter had the lock; None after a minute.
    lost_count: int  # The locks that live holders lost.


@dataclass(frozen=True, slots=True)
class _MemberProcess:
    process: subprocess.Popen[str]
    log: Path

    def call(self, command: str, argument: str = "") -> Any:
        """Run a command of the program, and return its result."""
        output = self.process.stdout
        assert output is not None
        print(json.dumps([command, argument]), file=self.process.stdin, flush=True)
        is_readable, _, _ = select.select([output], [], [], DEADLINE_S)
        line = output.readline() if is_readable else ""
        assert line, f"no response to {command}: {self.log.read_text()}"
        return json.loads(line)


def measure_leader_stalls(directory: Path, python: str = sys.executable) -> StallResult:
    """Run the scenario below `directory`, with the release that `python` has installed.

    It takes half a minute, or a whole one if the lock is never freed.
    """
    directory = directory.resolve()
    directory.mkdir(parents=True, exist_ok=True)
    generate_key_file(directory / "key")
    peers = [f"127.0.0.1:{port}" for port in find_free_ports(3)]
    with ExitStack() as stack:
        members = [stack.enter_context(_run_member(directory, python, n, peers)) for n in range(3)]
        for number, member in enumerate(members):
            member.call("acquire", f"live-{number}")
            member.call("hold", f"held-{number}")
        leader = wait(lambda: next((each for each in members if each.call("is_leader")), None))
        holder, waiter = (member for member in members if member is not leader)
        return _kill_holder_and_stall(leader, holder, waiter)


def _kill_holder_and_stall(
    leader: _MemberProcess, holder: _MemberProcess, waiter: _MemberProcess
) -> StallResult:
    holder.call("acquire", "dead")
    holder.process.kill()
    killed_s = time.monotonic()
    waiter.call("wait_for", "dead")
    for period in range(1, _PERIODS_MAX + 1):
        _stall(leader)
        _wait_until(killed_s + period * _PERIOD_S)
        assert leader.call("is_leader"), "a stall caused an election"
        acquired_s = waiter.call("get_acquired_s")
        if acquired_s is not None and period >= _PERIODS_MIN:
            break
    freed_after_s = None if acquired_s is None else acquired_s - killed_s
    return StallResult(freed_after_s, leader.call("count_lost") + waiter.call("count_lost"))


def _wait_until(end_s: float) -> None:
    wait(lambda: time.monotonic() >= end_s)


def _stall(member: _MemberProcess) -> None:
    member.call("hold_gil", str(_STALL_S))


@contextmanager
def _run_member(
    directory: Path, python: str, number: int, peers: Sequence[str]
) -> Iterator[_MemberProcess]:
    log = directory / f"member-{number}.log"
    command = [python, "-P", str(_PROGRAM), f"member-{number}", "key", peers[number], *peers]
    pipe = subprocess.PIPE
    with (
        log.open("w") as errors,
        subprocess.Popen(
            command, cwd=directory, stdin=pipe, stdout=pipe, stderr=errors, text=True
        ) as process,
    ):
        try:
            yield _MemberProcess(process, log)
        finally:
            process.kill()
