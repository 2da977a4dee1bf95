"""Fixtures that kill a process mid-operation and track what a power cut could undo."""

from __future__ import annotations

import os
import signal
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final, Protocol

import pytest

_FILE_OPERATIONS: Final = (
    *("fsync", "fdatasync", "pwrite", "posix_fallocate"),
    *("rename", "replace", "unlink", "link", "mkdir"),
)


@dataclass
class Names:
    """The directories whose entries changed since they were last synced.

    `at_current` has a copy of that set for each change of CURRENT.
    """

    unsynced: set[Path] = field(default_factory=set)
    at_current: list[set[Path]] = field(default_factory=list)


@pytest.fixture
def names(monkeypatch: pytest.MonkeyPatch) -> Names:
    """Track this process's renames, deletions and directory syncs."""
    names = Names()

    def watched(call: Callable[..., object], *, touched: int) -> Callable[..., object]:
        def run(*args: str | Path, **more: object) -> object:
            paths = [Path(path).absolute() for path in args[:touched]]
            if paths[-1].name == "CURRENT":
                names.at_current.append(set(names.unsynced))
            done = call(*args, **more)
            names.unsynced.update(path.parent for path in paths)
            return done

        return run

    def fsync(fd: int, call: Callable[[int], None] = os.fsync) -> None:
        call(fd)
        names.unsynced.discard(Path(f"/proc/self/fd/{fd}").readlink())

    for name, touched in (("rename", 2), ("replace", 2), ("mkdir", 1), ("unlink", 1)):
        monkeypatch.setattr(os, name, watched(getattr(os, name), touched=touched))
    monkeypatch.setattr(os, "fsync", fsync)
    return names


class Killed(Protocol):
    """A callable that runs an action and returns whether it was killed."""

    def __call__(self, action: Callable[[], object], at: int = -1) -> bool: ...


@pytest.fixture
def killed() -> Killed:
    """Return a function that forks an action and kills it before file operation `at`.

    Without `at`, the action has to kill itself.
    """
    return _killed


def _killed(action: Callable[[], object], at: int = -1) -> bool:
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
