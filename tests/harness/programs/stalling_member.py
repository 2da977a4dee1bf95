"""An embedded member for tests/harness/leader_stalls.py. It also runs on earlier releases.

It answers each command on stdin with one line of JSON, and exits when stdin ends.
"""

from __future__ import annotations

import ctypes
import json
import logging
import sys
import threading
import time
from contextlib import suppress

from heroctl_core import ControlPlane, HeroctlError, Lock

TTL_S = 15.0


class StallingMember:
    """The commands. Each takes one argument."""

    def __init__(self, cp: ControlPlane) -> None:
        self._cp = cp
        self.closing = threading.Event()
        self._locks: list[Lock] = []
        self._hold_fences: set[int] = set()
        self._acquired_s: float | None = None

    def is_leader(self, _: str) -> bool:
        status = self._cp.status()
        return status.leader == status.node

    def acquire(self, name: str) -> None:
        self._locks.append(self._cp.lock(name, ttl_s=TTL_S))

    def hold(self, name: str) -> None:
        threading.Thread(target=self._renew_hold, args=(name,), daemon=True).start()

    def wait_for(self, name: str) -> None:
        threading.Thread(target=self._take_over, args=(name,), daemon=True).start()

    def get_acquired_s(self, _: str) -> float | None:
        return self._acquired_s

    def count_lost(self, _: str) -> int:
        assert self._hold_fences
        return sum(not lock.is_held for lock in self._locks) + len(self._hold_fences) - 1

    def hold_gil(self, seconds: str) -> None:
        ctypes.PyDLL(None).sleep(int(seconds))

    def _take_over(self, name: str) -> None:
        self.acquire(name)
        self._acquired_s = time.monotonic()

    def _renew_hold(self, name: str) -> None:
        while not self.closing.is_set():
            with suppress(HeroctlError):
                lock = self._cp.locks.hold(name, holder=name, ttl_s=TTL_S)
                self._hold_fences.add(lock.revision)
            self.closing.wait(TTL_S / 3)


def main(data_dir: str, key_file: str, listen: str, *peers: str) -> None:
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(name)s: %(message)s")
    with ControlPlane.open(data_dir=data_dir, key_file=key_file, listen=listen, peers=peers) as cp:
        member = StallingMember(cp)
        for line in sys.stdin:
            command, argument = json.loads(line)
            print(json.dumps(getattr(member, command)(argument)), flush=True)
        member.closing.set()


if __name__ == "__main__":
    main(*sys.argv[1:])
