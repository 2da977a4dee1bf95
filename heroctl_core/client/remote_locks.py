"""Locks and scheduled tasks over HTTP: what locks.session.Service and tasks.runner.Desk ask for."""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from concurrent.futures import Future, ThreadPoolExecutor
from typing import Any, Final, TypeVar

from ..base.files import tell_of_forks
from ..errors import UsageError
from ..raft.interface import Renewal, Waiter
from ..tasks.records import run_of
from ..tasks.scheduling import Holder, Plan
from ..values.tasks import TaskRun, TaskRunState
from .blocking.calls import Calls
from .wire import call_of, new_request_id, path_of

T = TypeVar("T")

CALL_S: Final = 5.0
_THREADS: Final = 4  # a renewal that hangs must not keep the next one from its way


class RemoteLocks:
    """Takes, renews and gives back locks through whichever node answers. Any thread."""

    look_s = 1.0  # there is nothing to see

    def __init__(self, calls: Calls, within_s: float = CALL_S) -> None:
        self._calls, self._within_s = calls, within_s
        self.leave_to_parent()
        tell_of_forks(self)

    def leave_to_parent(self) -> None:
        """In a fork, where no thread of the parent runs."""
        self._threads = ThreadPoolExecutor(_THREADS, thread_name_prefix="heroctl-locks")

    def _write(self, method: str, path: str, body: object = None, **more: Any) -> Any:
        return self._calls.ask(call_of(method, path, body=body, **more), self._within_s).body

    def take(
        self, name: str, lease: bytes, holder: str, ttl_s: float, note: str, request_id: bytes
    ) -> int:
        """See locks.session.Service."""
        body = {"lease": lease.hex(), "holder": holder, "ttl_s": ttl_s, "note": note}
        place = path_of("locks", name)
        return int(self._write("PUT", place, body, request_id=request_id)["revision"])

    def renew(self, leases: Mapping[bytes, str], waiting: Collection[Waiter]) -> Future[Renewal]:
        """See locks.session.Service."""
        asks = [
            {"waiter": w.waiter.hex(), "lock": w.lock, "holder": w.holder, "waited_ms": w.waited_ms}
            for w in waiting
        ]
        body = {"leases": {lease.hex(): name for lease, name in leases.items()}, "waiting": asks}
        return self._submit(self._renew, body)

    def _renew(self, body: dict[str, Any]) -> Renewal:
        told = self._write("POST", path_of("lock-renewals"), body)
        alive, may_try = (map(bytes.fromhex, told[field]) for field in ("alive", "may_try"))
        return Renewal(frozenset(alive), frozenset(may_try))

    def release(self, name: str, lease: bytes) -> Future[Any]:
        """See locks.session.Service."""
        place, query = path_of("lock-leases", name), {"lease": lease.hex()}
        return self._submit(self._write, "DELETE", place, query=query)

    def _submit(self, function: Callable[..., T], *args: Any, **more: Any) -> Future[T]:
        try:
            return self._threads.submit(function, *args, **more)
        except RuntimeError as error:  # its locks are free after their ttl
            raise UsageError("this client is closed") from error

    def new_request_id(self) -> bytes:
        """See locks.session.Service."""
        return new_request_id()

    def changes(self) -> int:
        """Always the same: who waits asks each second."""
        return 0

    def close(self) -> None:
        """What is under way ends by itself."""
        self._threads.shutdown(wait=False, cancel_futures=True)


class RemoteTasks:
    """Claims runs and notes their ends through whichever node answers. Any thread."""

    def __init__(self, calls: Calls) -> None:
        self._calls = calls

    def _write(self, path: str, body: object) -> Any:
        return self._calls.ask(call_of("POST", path, body=body), CALL_S).body

    def claim(self, name: str, plan: Plan, holder: Holder) -> TaskRun | None:
        """See tasks.runner.Desk."""
        body = {
            "cron": plan.schedule.line,
            "zone": plan.schedule.timezone,
            "late_s": plan.late_s,
            "on_lost": "again" if plan.is_repeated else "leave",
            "runner": holder.runner,
            "fence": holder.fence,
        }
        run = self._write(path_of("task-claim", name), body)["run"]
        return None if run is None else run_of(run)

    def note_end(self, name: str, run: TaskRun, state: TaskRunState, error: str | None) -> None:
        """See tasks.runner.Desk."""
        body = {
            "due_ms": run.due_ms,
            "attempt": run.attempt,
            "fence": run.fence,
            "state": state.value,
            "error": error,
        }
        self._write(path_of("task-end", name), body)
