"""Fixtures that kill a process mid-operation and track what a power cut could undo."""

from __future__ import annotations

import os
from collections.abc import Callable
from pathlib import Path

import pytest

from tests.harness.injectors.crashes import (
    DirectorySyncs,
    Killed,
    run_until_killed,
)


@pytest.fixture
def names(monkeypatch: pytest.MonkeyPatch) -> DirectorySyncs:
    """Track this process's renames, deletions and directory syncs."""
    names = DirectorySyncs()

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


@pytest.fixture
def killed() -> Killed:
    """Return a function that forks an action and kills it before file operation `at`.

    Without `at`, the action has to kill itself.
    """
    return run_until_killed
