"""Stop the tasks, controllers and elected work of a closing node or client, all at the same time.

Each piece of work has up to three periods:

1. In its grace period, the user's code continues and keeps its lock.
2. It then loses the lock, and may clean up until another process can take over.
3. Its election's thread records the result and releases the lock.

One loop follows all of them, because Python 3.12 starts no thread in an `atexit` function.
"""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable, Sequence
from functools import cache
from time import monotonic, sleep
from typing import Final, Protocol

from ..base.deferred import dataclass

# How long after the user's code the cluster may take to accept results and released locks.
# Replacing an embedded leader that has frozen takes more than six seconds.
RELEASE_LIMIT_S: Final = 7.5
_POLL_S: Final = 0.01

log = logging.getLogger("heroctl.locks")


class _Election(Protocol):
    """The parts of `Election` that a shutdown uses."""

    _thread: threading.Thread
    _takeover_s: float

    def _withdraw_candidacy(self) -> None: ...


@dataclass(frozen=True, slots=True, eq=False)
class StoppingWork:
    """A task, controller or election that starts no further work.

    Attributes:
        election: The election whose lock the work holds, if there is one.
        list_threads: Returns the threads that are running the user's code.
        grace_ends_s: The monotonic time at which the work loses its lock.
        needs_lock: Returns whether the work is still in progress.
        report_overrun: Logs that the user's code has outlasted its grace period.
    """

    election: _Election | None
    list_threads: Callable[[], list[threading.Thread]]
    grace_ends_s: float = 0.0
    needs_lock: Callable[[], bool] = lambda: False
    report_overrun: Callable[[], None] = lambda: None

    def list_other_threads(self) -> list[threading.Thread]:
        """Return the threads with the user's code, except for one that has called `close`."""
        return [each for each in self.list_threads() if each is not threading.current_thread()]

    def withdraw(self) -> None:
        """Take the lock from the work, and leave its election."""
        if self.election is not None:
            self.election._withdraw_candidacy()


def wait_for_work(
    works: Sequence[StoppingWork], on_overrun: Callable[[], None] = lambda: None
) -> float:
    """Block until all work has ended or has used up its time.

    `on_overrun` is called whenever the user's code is still running at the end of a grace period.
    Return the monotonic time at which the wait for the user's code ended.
    """
    in_grace = set(works)
    user_code_ended_s = monotonic()
    while True:
        for work in [each for each in in_grace if _is_grace_over(each)]:
            in_grace.remove(work)
            if work.list_other_threads():
                work.report_overrun()
                on_overrun()
            work.withdraw()
        # The order matters, because a claim that was in flight can start a run at any moment.
        releasing = _list_releasing_threads(works)
        awaited = (work for work in works if work in in_grace or _may_clean_up(work))
        if any(work.list_other_threads() for work in awaited):
            # Before Python 3.13, a `join` that a signal interrupts marks the thread as ended. A
            # second `close` would then release the lock of a task that is still running.
            sleep(_POLL_S)
            user_code_ended_s = monotonic()
            continue
        releasing = releasing or _list_releasing_threads(works)  # A run may have just ended.
        if not releasing:
            break
        if monotonic() >= user_code_ended_s + RELEASE_LIMIT_S:
            log.warning(
                "closing without a response from the cluster: this process's locks will expire, "
                "and a run whose result was not recorded will count as lost"
            )
            break
        releasing[0].join(_POLL_S)
    for work in in_grace:
        work.withdraw()
    return user_code_ended_s


def wait_for_runs(works: Sequence[StoppingWork], start_upload: Callable[[], None]) -> None:
    """Let task runs finish before the `atexit` functions, which may still need the node."""

    def handle_overrun() -> None:
        start_upload()
        _log_atexit_order_once()

    if any(work.list_other_threads() for work in works):
        start_upload()  # The platform may kill the process during the wait.
    wait_for_work(works, handle_overrun)


@cache
def _log_atexit_order_once() -> None:
    log.warning(
        "a task run has outlasted its grace period and may be lost. The exit waits for runs before "
        "it calls atexit functions; if one of those stops the task, call it in the SIGTERM handler "
        "or in a `finally` block of the main thread instead"
    )


def _is_grace_over(work: StoppingWork) -> bool:
    return monotonic() >= work.grace_ends_s or not work.needs_lock()


def _may_clean_up(work: StoppingWork) -> bool:
    return work.election is not None and monotonic() < work.election._takeover_s


def _list_releasing_threads(works: Sequence[StoppingWork]) -> list[threading.Thread]:
    """Return the threads of the elections that wait only for the cluster."""
    threads = [work.election._thread for work in works if work.election and not work.list_threads()]
    return [each for each in threads if each.is_alive() and each is not threading.current_thread()]
