"""The run of a scheduled task, as a coroutine sees it."""

from __future__ import annotations

from ..tasks.runner import ActiveRun
from .aio.locks import AsyncLock


class AsyncActiveRun(ActiveRun):
    """The ActiveRun that is passed to a task of an AsyncClient.

    Attributes:
        lock: The task's lock. Use `await run.lock.lost.wait()` to wait for its loss.
    """

    lock: AsyncLock  # type: ignore[assignment]

    def __init__(self, run: ActiveRun) -> None:
        self.due, self.fence, self.attempt = run.due, run.fence, run.attempt
        self.lock = AsyncLock(run.lock)
