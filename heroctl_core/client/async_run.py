"""The run of a scheduled task, as a coroutine sees it."""

from __future__ import annotations

from typing import Any

from ..locks.lock import Lock
from ..tasks.runner import ActiveRun
from .aio.locks import LostEvent


class _TaskLostEvent(LostEvent):
    def _answer_unawaited_wait(self, timeout_s: float | None) -> bool:
        """Block, because programs pace themselves with `while not run.lock.lost.wait(60)`."""
        return self._lock.lost.wait(timeout_s)


class _TaskLock(Lock):
    """A proxy for a task's Lock, whose `lost.wait()` can be awaited."""

    lost: LostEvent
    _lock: Lock

    def __init__(self, lock: Lock) -> None:
        vars(self).update(_lock=lock, lost=_TaskLostEvent(lock))
        # Since Python 3.12, `isinstance(self, FencedLock)` does not call `__getattr__`.
        vars(self).update(name=lock.name, fence=lock.fence)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._lock, name)

    def __setattr__(self, name: str, value: object) -> None:
        setattr(self._lock, name, value)

    def release(self) -> None:
        self._lock.release()  # Its session recognizes the lock by identity.


class AsyncActiveRun(ActiveRun):
    """The ActiveRun that is passed to a task of an AsyncClient.

    Attributes:
        lock: The task's Lock. Use `await run.lock.lost.wait()` to wait for its loss.
    """

    lock: _TaskLock

    def __init__(self, run: ActiveRun) -> None:
        self.due = run.due
        self.fence = run.fence
        self.attempt = run.attempt
        self.lock = _TaskLock(run.lock)
