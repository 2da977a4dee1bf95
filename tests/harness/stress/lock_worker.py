"""A cluster member that increments a counter while it holds the lock.

Usage: python -m tests.harness.stress.lock_worker DIRECTORY NAME NAME=HOST:PORT ...

It prints one line per event. `held FENCE SECONDS` means that it believed it held the lock at that
time on the machine's monotonic clock. `done` or `unknown` is the outcome of one increment. On
SIGUSR1 it stops incrementing and prints `rests`, while its node keeps running.
"""

from __future__ import annotations

import random
import signal
import sys
import threading
from pathlib import Path
from typing import Final

from heroctl_core import ControlPlane, Lock
from heroctl_core.base.portable import seconds_since_boot
from heroctl_core.config.model import Cluster, Config, Node, Raft, Secrets
from heroctl_core.errors import CommandRejected, LockLost, NotApplied, OutcomeUnknown

LOCK: Final = "counter"
TTL_S: Final = 5.0
_STEPS_MAX: Final = 200


def increment_counter(cp: ControlPlane, lock: Lock) -> str:
    """Increment the counter, relying only on the lock. Two holders would lose updates."""
    count = cp.settings.get(LOCK).value
    try:
        cp.transaction([cp.settings.put_command(LOCK, count + 1)], under=lock)
    except OutcomeUnknown:
        return "unknown"
    return "done"


def increment_under_lock(cp: ControlPlane, stop_requested: threading.Event) -> None:
    """Acquire the lock and increment the counter several times, or until the lock is lost."""
    try:
        with cp.lock(LOCK, ttl_s=TTL_S, wait_s=1) as lock:
            for _ in range(random.randrange(_STEPS_MAX)):
                if stop_requested.is_set():
                    return
                # Read the time first, because the process may be paused after the check.
                now_s = seconds_since_boot()
                lock.check()
                print("held", lock.fence, now_s, flush=True)
                print(increment_counter(cp, lock), flush=True)
    except (CommandRejected, LockLost, NotApplied) as error:
        print("refused", error, flush=True)


def main(directory: str, name: str, *members: str) -> None:
    addresses = dict(member.split("=") for member in members)
    listen = addresses.pop(name)
    config = Config(
        cluster=Cluster(name="locks"),
        node=Node(name=name, data_dir=Path(directory) / name),
        raft=Raft(listen=listen, peers=addresses),
        secrets=Secrets(key_file=Path(directory) / "key"),
    )
    stop_requested = threading.Event()
    signal.signal(signal.SIGUSR1, lambda *_: stop_requested.set())
    with ControlPlane.open(config) as cp:
        while not stop_requested.is_set():
            increment_under_lock(cp, stop_requested)
        print("rests", flush=True)
        signal.pause()


if __name__ == "__main__":
    main(*sys.argv[1:])
