"""What one process at a time does, of all in a cluster: locks, elections, scheduled tasks.

The same for a node and for a client of one. It loads what it needs with the first call.
"""

from __future__ import annotations

import inspect
import os
from collections.abc import Callable
from functools import cached_property
from typing import TYPE_CHECKING, TypeVar

from ..base.clock import is_seconds
from ..base.quoting import quote
from ..errors import UsageError

if TYPE_CHECKING:
    from ..locks.election import Election
    from ..locks.lock import Lock
    from ..locks.session import Service, Session
    from ..tasks.runner import ActiveRun, Desk

W = TypeVar("W", bound="Callable[[ActiveRun], object]")


class Coordinated:
    """The part of a control plane for that. Costs nothing until it is used."""

    _service: Callable[[], Service]
    _desk: Callable[[], Desk]

    @cached_property
    def _process(self) -> str:
        """What people read as the holder."""
        import getpass
        import socket

        return f"{getpass.getuser()}@{socket.gethostname()}, pid {os.getpid()}"

    @cached_property
    def _locking(self) -> Session:
        from ..locks.session import Session

        return Session(self._service(), self._process)

    @cached_property
    def _elections(self) -> list[Election]:
        return []

    @cached_property
    def _task_names(self) -> set[str]:
        return set()

    def lock(
        self, name: str, *, ttl_s: float = 15.0, wait_s: float | None = None, note: str = ""
    ) -> Lock:
        """A lock that one process at a time has, in the whole cluster: for a `with` block.

        Waits until it is free, at most `wait_s` seconds: then CommandRejected conflict, which names
        the holder, or NotApplied without a quorum. It is renewed until it is given back. When this
        process dies, or the cluster does not hear it for `ttl_s` seconds (5 to 120), others can
        have it; `check()` says so before that. `note` is for people: heroctl lock list shows it.
        """
        return self._locking.take(name, ttl_s=ttl_s, wait_s=wait_s, note=note)

    def elect(self, name: str, work: Callable[[Lock], object]) -> Election:
        """Has `work(lock)` called in one process at a time, of all that call this, each time in a
        thread. It goes on for as long as it likes, and has to end when `lock.lost` is set; then, or
        when it returns or fails, the next process has its turn. Until `close()` of what this gives,
        or of the control plane."""
        if not callable(work):
            raise UsageError(f"work is {quote(work)}, no function")
        from ..locks.election import Election

        election = Election(self._locking, name, work)
        self._elections.append(election)
        return election

    def task(
        self,
        name: str,
        cron: str,
        *,
        zone: str = "UTC",
        late_s: int | None = None,
        on_lost: str = "leave",
        max_s: float | None = None,
    ) -> Callable[[W], W]:
        """Has the function below called whenever `cron` says so in the time zone, once in the whole
        cluster: in one of the processes that have this task, with an ActiveRun, in a thread.

        ```python
        @cp.task("invoices", "0 3 * * *", zone="Europe/Berlin")
        def invoices(run):
            write_invoices(until=run.due)
        ```

        What was due while nobody ran is made up for by one run, when it is at most `late_s` seconds
        late; None: however late. When a process dies in the middle of a run that one is left as it
        is, so that nothing is done twice; `on_lost="again"` has the next process begin it anew. A
        run that takes longer than `max_s` seconds counts as failed, and its `check()` says so.
        CommandRejected invalid for a schedule that is none.
        """
        from ..tasks.runner import TaskRunner
        from ..tasks.scheduling import plan_of  # croniter
        from .values import check_new_name

        check_new_name("task", name)
        plan = plan_of(cron, zone, late_s, on_lost)
        if max_s is not None and not (is_seconds(max_s) and max_s > 0):
            raise UsageError(f"max_s is {quote(max_s)}, not a number of seconds")

        def having(work: W) -> W:
            if not callable(work) or inspect.iscoroutinefunction(work):
                raise UsageError(
                    f"task {name}: {quote(work)} is no function that a thread can call",
                    hint="of a coroutine: lambda run: asyncio.run(work(run))",
                )
            if name in self._task_names:
                raise UsageError(f"this process has task {name} already")
            self._task_names.add(name)
            runner = TaskRunner(name, work, plan, max_s, self._desk(), self._process)
            self.elect(runner.lock, runner.hold)
            return work

        return having

    def _end_locks(self) -> None:
        """Ends what this process does alone, while others can hear of it."""
        if "_locking" in vars(self):
            from ..locks.election import close_all

            close_all(self._elections)
            self._locking.close()
