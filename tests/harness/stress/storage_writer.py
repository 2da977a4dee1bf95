"""A node that writes until it is killed. storage.py runs it with a data directory.

The first line of output lists the existing jobs as [thread, slot, number]. It is followed by one
line "THREAD NUMBER" for each acknowledged write. A thread stores number n in slot n % SLOTS, so the
state stays small while the log and the Raft snapshots are replaced.
"""

from __future__ import annotations

import json
import os
import sys
import threading
from typing import Final

from heroctl_core.node.control_plane import ControlPlane
from heroctl_core.raft.consensus import compaction

SLOTS: Final = 50
_THREADS: Final = 4
_DUMP_AFTER_ENTRIES: Final = 150


def main(directory: str) -> None:
    """Print the existing jobs, then write until the process is killed."""
    compaction.DUMP_AFTER_ENTRIES = _DUMP_AFTER_ENTRIES  # type: ignore[misc]
    with ControlPlane.open(data_dir=directory) as plane:
        existing = [
            [*map(int, job.name.split("-")), int(job.spec["number"])] for job in plane.jobs.list()
        ]
        os.write(1, json.dumps(existing).encode() + b"\n")
        threads = [
            threading.Thread(target=_write_forever, args=(plane, thread, existing))
            for thread in range(_THREADS)
        ]
        for writer in threads:
            writer.start()
        for writer in threads:
            writer.join()


def _write_forever(plane: ControlPlane, thread: int, existing: list[list[int]]) -> None:
    number = max((n for owner, _, n in existing if owner == thread), default=0)
    while True:
        number += 1
        content = {"number": number, "filling": "x" * (number % 7 * 300)}
        plane.jobs.put(f"{thread}-{number % SLOTS}", content)
        os.write(1, f"{thread} {number}\n".encode())


if __name__ == "__main__":
    main(sys.argv[1])
