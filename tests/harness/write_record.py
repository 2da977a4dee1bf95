"""Clients that write without a pause, and which of their writes a restored state must have.

Each client writes jobs that nobody else writes, so the newest write of a job decides what it is.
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

from heroctl_core.client.http_client import Client, build_path
from heroctl_core.errors import HeroctlError

EVERY_S: Final = 10  # the shortest that backup.continuous takes
UPLOAD_S: Final = 5.0  # a busy machine cuts, encrypts and stores a piece within this time
PREFIX: Final = "written-"  # of their names
JOBS: Final = 40  # of each client, written in turn
_DELETED_EACH: Final = 13  # write of a client
_AFTER_FAILURE_S: Final = 0.05


@dataclass(frozen=True, slots=True)
class Write:
    """One write of a job. `revision` is the one that it was acknowledged with, None when no answer
    came; `at_s` is when the client heard of it, by time.monotonic()."""

    job: str
    value: int | None  # None: deleted
    revision: int | None
    at_s: float


class Writers:
    """One thread for each client, from start() to stop()."""

    def __init__(self, clients: Iterable[Callable[[], Client]], *, pause_s: float = 0.0) -> None:
        """`pause_s`: between two writes of a client."""
        self._stopped, self._failed = threading.Event(), threading.Event()
        self._pause_s = pause_s
        self._written: list[list[Write]] = []
        self._threads = []
        for number, connect in enumerate(clients):
            mine: list[Write] = []
            self._written.append(mine)
            thread = threading.Thread(target=self._run, args=(number, connect, mine), daemon=True)
            self._threads.append(thread)

    def start(self) -> None:
        """Writes begin."""
        for thread in self._threads:
            thread.start()

    def go_on(self, seconds: float) -> None:
        """Lets them write for so long; one that ends before is a defect."""
        assert not self._failed.wait(seconds), "a writer ended by itself"

    def stop(self) -> list[Write]:
        """All writes, those of each client in their order; returns when none is under way."""
        self._stopped.set()
        for thread in self._threads:
            thread.join()
        return [write for written in self._written for write in written]

    @property
    def acknowledged(self) -> int:
        """How many writes were, until now."""
        return sum(write.revision is not None for each in self._written for write in [*each])

    def _run(self, number: int, connect: Callable[[], Client], written: list[Write]) -> None:
        count = 0
        with ExitStack() as stack:
            stack.callback(self._failed.set)
            client = stack.enter_context(connect())
            while not self._stopped.wait(self._pause_s):
                count += 1
                job = f"{PREFIX}{number}-{count % JOBS}"
                value = None if count % _DELETED_EACH == 0 and count > JOBS else count
                path, body = build_path("jobs", job), {"spec": {"count": count}}
                try:
                    answer = client.write("DELETE", path) if value is None else client.write(
                        "PUT", path, body
                    )  # fmt: skip
                    revision = int(answer.body["revision"])
                except HeroctlError:
                    revision = None
                    self._stopped.wait(_AFTER_FAILURE_S)
                written.append(Write(job, value, revision, time.monotonic()))


def restored_revision(data_dir: Path) -> int:
    """Up to which revision a folder got the changes, by the report of its last restore: it goes on
    from a higher one."""
    reports = (data_dir / "reports").glob("*.json")
    archive = json.loads(max(reports).read_text())["archive"]
    found = re.search(r" up to revision (\d+)$", archive) or re.search(r"-r(\d+)-", archive)
    assert found, archive
    return int(found[1])


def missing(writes: Iterable[Write], revision: int) -> list[Write]:
    """The acknowledged writes that a state of this revision is too old for, the oldest first."""
    late = [write for write in writes if write.revision is not None and write.revision > revision]
    return sorted(late, key=lambda write: write.revision or 0)


def wrong(writes: Iterable[Write], revision: int, jobs: Mapping[str, int]) -> list[str]:
    """What a state of this revision must have otherwise, in words; `jobs` has what it has."""
    allowed: dict[str, set[int | None]] = {}
    for write in writes:
        if write.revision is None:  # it may have been applied, or not
            allowed.setdefault(write.job, {None}).add(write.value)
        elif write.revision <= revision:
            allowed[write.job] = {write.value}
    return [
        f"{job} is {jobs.get(job)}, not {' or '.join(map(str, values))}"
        for job, values in allowed.items()
        if jobs.get(job) not in values
    ]
