"""Count the forks that led to this process, so that a child never reuses a parent's connection."""

from __future__ import annotations

from ..base import portable

_forks = 0


def get_fork_count() -> int:
    """Return the number of forks between the original process and this one."""
    return _forks


def _record_fork() -> None:
    global _forks  # noqa: PLW0603
    _forks += 1


portable.after_fork_in_child(_record_fork)
