"""Kill a process before a file operation, and record what a power cut could undo."""

from __future__ import annotations

import os
import signal
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final, Protocol

_FILE_OPERATIONS: Final = (
    *("fsync", "fdatasync", "pwrite", "posix_fallocate"),
    *("rename", "replace", "unlink", "link", "mkdir"),
)


@dataclass
class DirectorySyncs:
    """The directories whose entries changed since they were last synced.

    `at_current` has a copy of that set for each change of CURRENT.
    """

    unsynced: set[Path] = field(default_factory=set)
    at_current: list[set[Path]] = field(default_factory=list)


class Killed(Protocol):
    """A callable that runs an action and returns whether it was killed."""

    def __call__(self, action: Callable[[], object], at: int = -1) -> bool: ...


def run_until_killed(action: Callable[[], object], at: int = -1) -> bool:
    child = os.fork()
    if child == 0:  # The child must never return.
        try:
            _die_at(at)
            action()
            os._exit(0)
        finally:
            os._exit(1)
    code = os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
    assert code in (0, -signal.SIGKILL)
    return code != 0


def _die_at(left: int) -> None:
    def counted(real: Callable[..., object]) -> Callable[..., object]:
        def call(*args: object, **more: object) -> object:
            nonlocal left
            if left == 0:
                os.kill(os.getpid(), signal.SIGKILL)
            left -= 1
            return real(*args, **more)

        return call

    for name in _FILE_OPERATIONS:
        setattr(os, name, counted(getattr(os, name)))
