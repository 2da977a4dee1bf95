"""The node that power.py runs, with a data directory as its argument.

It prints "opening" and "opened" around its start, and the digests of all rows as a line of JSON. It
then reads a seed from its input, and writes until it is killed. Each acknowledged write is a line
"KEY TIME", with the monotonic time in nanoseconds. A process writes no key twice, so a later write
cannot hide the loss of an earlier one.
"""

from __future__ import annotations

import faulthandler
import hashlib
import itertools
import json
import os
import random
import sys
import threading
import time
import traceback
from typing import Final

from heroctl_core.node.control_plane import ControlPlane
from heroctl_core.raft.consensus import compaction
from heroctl_core.raft.consensus.node import RaftNode

from ..polling import DEADLINE_S

_THREADS: Final = 8
_VALUE_BYTES_MIN: Final = 2 * 1024
_VALUE_BYTES_MAX: Final = 191 * 1024  # With its metadata, a row may have 192 KiB.
# With the defaults, a node writes hundreds of megabytes before compaction deletes a log segment.
_DUMP_AFTER_BYTES: Final = 16 * 1024**2
_KEPT_ENTRIES: Final = 20


def make_value(seed: str, key: str) -> str:
    """Return the value that the node with this seed writes to `key`."""
    rng = random.Random(f"{seed} {key}")
    size_bytes = rng.randint(_VALUE_BYTES_MIN, _VALUE_BYTES_MAX)
    return rng.randbytes(size_bytes // 2).hex()


def compute_digest(value: object) -> str:
    return hashlib.sha256(str(value).encode()).hexdigest()


def main(directory: str) -> None:
    """Print the existing rows, then write until the process is killed."""
    faulthandler.dump_traceback_later(DEADLINE_S, exit=True)  # A node that hangs has failed.
    threading.excepthook = _exit_with_traceback
    compaction.DUMP_AFTER_BYTES = _DUMP_AFTER_BYTES  # type: ignore[misc]
    RaftNode.__init__.__kwdefaults__["kept_entries"] = _KEPT_ENTRIES  # type: ignore[index]
    os.write(1, b"opening\n")
    with ControlPlane.open(data_dir=directory) as plane:
        os.write(1, b"opened\n")
        rows = {row.name: compute_digest(row.value) for row in plane.settings.list()}
        print(json.dumps(rows), flush=True)
        seed = input()
        threads = [
            threading.Thread(target=_write_forever, args=(plane, seed, thread))
            for thread in range(_THREADS)
        ]
        for writer in threads:
            writer.start()
        for writer in threads:
            writer.join()


def _write_forever(plane: ControlPlane, seed: str, thread: int) -> None:
    for number in itertools.count():
        key = f"{thread}-{number}"
        plane.settings.put(key, make_value(seed, key))
        os.write(1, f"{key} {time.monotonic_ns()}\n".encode())


def _exit_with_traceback(failure: threading.ExceptHookArgs) -> None:
    """End the process when a thread fails, because the other writers would hide the failure."""
    traceback.print_exception(failure.exc_value)
    os._exit(1)


if __name__ == "__main__":
    main(sys.argv[1])
