"""One member of a cluster that raises a counter whenever it has the lock:

    python -m tests.harness.lock_worker FOLDER NAME NAME=HOST:PORT ...

Each line that it prints is a fact: `held FENCE SECONDS`, it believed at that time (of the machine's
steady clock) that it had the lock; `done` or `unknown`, what became of one step of the counter. At
SIGUSR1 it `rests`, and its node goes on.
"""

from __future__ import annotations

import random
import signal
import sys
import threading
from pathlib import Path
from typing import Final

from heroctl_core import ControlPlane, Lock
from heroctl_core.base.clock import seconds_since_boot
from heroctl_core.config.model import Cluster, Config, Node, Raft, Secrets
from heroctl_core.errors import CommandRejected, LockLost, NotApplied, OutcomeUnknown

LOCK: Final = "counter"
TTL_S: Final = 5.0
_STEPS_MAX: Final = 200


def raise_counter(cp: ControlPlane, lock: Lock) -> str:
    """One step. It trusts in the lock alone: two holders would lose steps of each other."""
    count = cp.settings.get(LOCK).value
    try:
        cp.transaction([cp.settings.put_command(LOCK, count + 1)], under=lock)
    except OutcomeUnknown:
        return "unknown"
    return "done"


def work(cp: ControlPlane, resting: threading.Event) -> None:
    """Takes the lock, for some steps or until it is lost."""
    try:
        with cp.lock(LOCK, ttl_s=TTL_S, wait_s=1) as lock:
            for _ in range(random.randrange(_STEPS_MAX)):
                if resting.is_set():
                    return
                now_s = seconds_since_boot()  # first: a pause may come in between
                lock.check()
                print("held", lock.fence, now_s, flush=True)
                print(raise_counter(cp, lock), flush=True)
    except (CommandRejected, LockLost, NotApplied) as error:
        print("refused", error, flush=True)


def main(folder: str, name: str, *members: str) -> None:
    addresses = dict(member.split("=") for member in members)
    listen = addresses.pop(name)
    config = Config(
        cluster=Cluster(name="locks"),
        node=Node(name=name, data_dir=Path(folder) / name),
        raft=Raft(listen=listen, peers=addresses, election_timeout_ms=500),
        secrets=Secrets(key_file=Path(folder) / "key"),
    )
    resting = threading.Event()
    signal.signal(signal.SIGUSR1, lambda *_: resting.set())
    with ControlPlane.open(config) as cp:
        while not resting.is_set():
            work(cp, resting)
        print("rests", flush=True)
        signal.pause()


if __name__ == "__main__":
    main(*sys.argv[1:])
