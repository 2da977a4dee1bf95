"""Clients that write continuously, and checks of a restored state against their writes.

Each client writes its own jobs, so the newest write of a job determines its value.
"""

from __future__ import annotations

import json
import re
import threading
import time
from collections.abc import Callable, Iterable, Mapping
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from heroctl_core import Client, build_path
from heroctl_core.errors import HeroctlError

EVERY_S: Final = 10  # The interval of continuous backup.
# A loaded machine writes, encrypts and uploads a change segment within this time.
UPLOAD_S: Final = 5.0
PREFIX: Final = "written-"  # The prefix of the job names.
JOBS: Final = 40  # The number of jobs that each client writes in rotation.
_DELETED_EACH: Final = 13  # Every n-th write of a client is a deletion.
_AFTER_FAILURE_S: Final = 0.05


@dataclass(frozen=True, slots=True)
class Write:
    """One write of a job.

    `revision` is the acknowledged revision, or None if there was no response. `at_s` is the
    time.monotonic() value at which the call returned.
    """

    job: str
    value: int | None  # None for a deletion.
    revision: int | None
    at_s: float


class Writers:
    """One writer thread for each client, running from start() until stop()."""

    def __init__(self, clients: Iterable[Callable[[], Client]], *, pause_s: float = 0.0) -> None:
        """Create the threads. `pause_s` is the pause between two writes of a client."""
        self._stopped = threading.Event()
        self._failed = threading.Event()
        self._pause_s = pause_s
        self._written: list[list[Write]] = []
        self._threads = []
        for number, connect in enumerate(clients):
            client_writes: list[Write] = []
            self._written.append(client_writes)
            thread = threading.Thread(
                target=self._run, args=(number, connect, client_writes), daemon=True
            )
            self._threads.append(thread)

    def start(self) -> None:
        """Start the writer threads."""
        for thread in self._threads:
            thread.start()

    def run_for(self, seconds: float) -> None:
        """Let the clients write for `seconds`, and fail if a writer exits early."""
        assert not self._failed.wait(seconds), "a writer exited unexpectedly"

    def stop(self) -> list[Write]:
        """Wait for the writes in flight and return all writes, in order for each client."""
        self._stopped.set()
        for thread in self._threads:
            thread.join()
        return [write for written in self._written for write in written]

    @property
    def acknowledged(self) -> int:
        """The number of writes acknowledged so far."""
        return sum(
            write.revision is not None
            for client_writes in self._written
            for write in [*client_writes]
        )

    def _run(self, number: int, connect: Callable[[], Client], written: list[Write]) -> None:
        count = 0
        with ExitStack() as stack:
            stack.callback(self._failed.set)
            client = stack.enter_context(connect())
            while not self._stopped.wait(self._pause_s):
                count += 1
                job = f"{PREFIX}{number}-{count % JOBS}"
                value = None if count % _DELETED_EACH == 0 and count > JOBS else count
                path = build_path("jobs", job)
                body = {"spec": {"count": count}}
                try:
                    response = (
                        client.request("DELETE", path)
                        if value is None
                        else client.request("PUT", path, body=body)
                    )
                    revision = int(response.body["revision"])
                except HeroctlError:
                    revision = None
                    self._stopped.wait(_AFTER_FAILURE_S)
                written.append(Write(job, value, revision, time.monotonic()))


def read_restored_revision(data_dir: Path) -> int:
    """Return the last revision that a restore recovered, according to its report.

    The restored node itself continues from a higher revision.
    """
    reports = (data_dir / "reports").glob("*.json")
    archive = json.loads(max(reports).read_text())["archive"]
    match = re.search(r" up to revision (\d+)$", archive) or re.search(r"-r(\d+)-", archive)
    assert match, archive
    return int(match[1])


def find_lost_writes(writes: Iterable[Write], revision: int) -> list[Write]:
    """Return the acknowledged writes that are newer than `revision`, oldest first."""
    late = [write for write in writes if write.revision is not None and write.revision > revision]
    return sorted(late, key=lambda write: write.revision or 0)


def find_wrong_jobs(writes: Iterable[Write], revision: int, jobs: Mapping[str, int]) -> list[str]:
    """Describe each job in `jobs` whose value is impossible at `revision`."""
    allowed: dict[str, set[int | None]] = {}
    for write in writes:
        if write.revision is None:  # The write may or may not have been applied.
            allowed.setdefault(write.job, {None}).add(write.value)
        elif write.revision <= revision:
            allowed[write.job] = {write.value}
    return [
        f"{job} is {jobs.get(job)}, not "
        + " or ".join(map(str, sorted(values, key=lambda value: value or 0)))
        for job, values in allowed.items()
        if jobs.get(job) not in values
    ]
