"""Write the data directory in unchecked-0.5.0.tar.xz. It needs the sources of release 0.5.0:

    PYTHONPATH=RELEASE python -P tests/vectors/save_unchecked.py OUTPUT.tar.xz

That release proposed commands without validating them. The directory's dump, and the snapshot
beside it, hold huge numbers and an empty row. Its log holds commands that stop a 0.5.0 node.
"""

from __future__ import annotations

import sys
import tarfile
import tempfile
import threading
import time
from base64 import b64encode
from contextlib import suppress
from pathlib import Path
from typing import Any

from heroctl_core import CommandRejected, ControlPlane, Extension, Refusal
from heroctl_core.base.clock import SystemClock

HUGE = 2**64 - 1
YEAR_MS = 365 * 24 * 3_600_000


def add_member(_rows: object, payload: bytes, _stamp: object) -> dict[str, bytes] | Refusal:
    """Store a name as an empty row, or refuse with a message that has a lone surrogate."""
    return {payload.decode(): b""} if payload else Refusal("not_found", "no member \ud800")


MEMBERS = Extension("members", add_member)


def open_plane(directory: Path) -> ControlPlane:
    key_file = directory / "backup.key"
    key_file.write_bytes(b64encode(b"k" * 32) + b"\n")
    key_file.chmod(0o600)
    return ControlPlane.open(data_dir=directory / "data", key_file=key_file, extensions=[MEMBERS])


def write_rows(plane: ControlPlane, name: str) -> None:
    plane.nodes.put(name, address="10.0.0.1")
    plane.nodes.heartbeat(name, ttl_s=HUGE)
    plane.acl.put_token(name, expires_ms=HUGE)
    plane.extensions["members"].call(name.encode())


def stop_node(plane: Any) -> None:
    """Put the fatal commands and a valid one into one log entry."""
    port: Any = []
    for _ in range(1000):
        port = [port]
    route = plane.ingress.put_command("shop", host="a.org", job="web", port=port)
    held = threading.Event()
    submitted = threading.Event()
    plane._runtime.call(lambda: (held.set(), submitted.wait()))
    held.wait()
    commands = [route, plane.jobs.expectation("web", 0), plane.jobs.put_command("later", {})]
    futures = [plane.submit(command) for command in commands]
    submitted.set()
    assert all(future.exception() for future in futures)
    assert "RecursionError" in str(plane.fault)


def main(target: Path) -> None:
    # No node lets the state's time go back, so the directory must not be ahead of any clock.
    SystemClock.time_ms = lambda _: time.time_ns() // 1_000_000 - 2 * YEAR_MS  # type: ignore[assignment, method-assign]
    with tempfile.TemporaryDirectory() as name:
        directory = Path(name)
        with open_plane(directory) as plane:
            write_rows(plane, "dumped")
            plane.snapshot.save(directory / "snapshot.tar.gz")
        with open_plane(directory) as plane:
            write_rows(plane, "logged")
            with suppress(CommandRejected):
                plane.extensions["members"].call(b"")
            stop_node(plane)
        with tarfile.open(target, "w:xz") as archive:
            for member in ("data", "snapshot.tar.gz"):
                archive.add(directory / member, member)


if __name__ == "__main__":
    main(Path(sys.argv[1]))
