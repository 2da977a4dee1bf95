"""Run the loads and saves of one `SnapshotHooks` on a thread, and retry those that fail."""

from __future__ import annotations

import logging
import math
import queue  # Its classes are looked up at each use, because gevent may replace them later.
import threading
import time
from collections.abc import Callable
from contextlib import closing, suppress
from dataclasses import dataclass, replace
from functools import partial
from typing import Final, Protocol

from ...base.logged_errors import redact_exception
from ...base.threads.library_threads import create_library_thread
from ...errors import HeroctlError
from ...state.saved_copy import Head
from .calls import HookCalls, describe_error
from .data_adapter import HookFailed
from .data_rules import DataStep, choose_step
from .member_data import MemberData, Overtaken
from .waits import NOT_OPENED, Opening, wait_until

NOT_LOADED: Final = "this member has not loaded the saved copy yet"
SAVE_EVERY_MIN_S: Final = 60.0
_POLL_S: Final = 0.1  # The thread polls only while a step is pending.
_START_CHECK_S: Final = 10.0  # A `serialize` that takes longer has found its data.
_FIRST_RETRY_S: Final = 0.5
_SAVE_RETRY_MAX_S: Final = 60.0
_LOAD_RETRY_MAX_S: Final = 10.0  # The member is not ready in the meantime.

log = logging.getLogger("heroctl.extensions")


@dataclass(slots=True, eq=False)
class DataRequest:
    """A caller's request to save the data, or only to serialize it.

    Attributes:
        is_save: Whether the data is to be stored in the rows.
        is_done: Whether the thread has handled the request.
        cause: Why the request has failed, or None.
        copy: The result of a request that is not a save.
    """

    is_save: bool
    is_done: bool = False
    cause: str | None = None
    copy: tuple[Head, bytes | memoryview] | None = None


class SavingNode(Protocol):
    """What a thread needs to know about its node, and its one request to that node."""

    def has_quorum(self) -> bool: ...
    def is_leader(self) -> bool: ...
    def get_backup_interval_s(self) -> float: ...
    def start_upload(self) -> None: ...


class DataThread:
    """The only thread that calls the functions of one `SnapshotHooks`. Thread-safe.

    Attributes:
        data: The member's data.
        failure: The cause of the last load or save, if that has failed.
    """

    def __init__(
        self, data: MemberData, calls: HookCalls, opening: Opening, node: SavingNode
    ) -> None:
        self.data = data
        self.failure: str | None = None
        self._calls = calls
        self._opening = opening
        self._node = node
        self._start_results: list[Exception | None] = []
        self._interval_began_s = time.monotonic()
        self._is_first_interval = True
        self._requests: queue.SimpleQueue[DataRequest | None] = queue.SimpleQueue()
        self._is_save_wanted = False
        self._restored = 0  # A new restore ends the backoff.
        self._retry_at_s = 0.0
        self._delay_s = _FIRST_RETRY_S
        self._thread = create_library_thread(self._run, name=f"heroctl-data-{data.name}")

    def start(self) -> None:
        """Start the thread, and raise NodeFault if the member may have lost its data."""
        self._thread.start()
        if wait_until(lambda: self._start_results, _START_CHECK_S) and self._start_results[0]:
            raise self._start_results[0]

    def wake(self) -> None:
        """Make the thread check for a due step now. This never blocks."""
        self._requests.put(None)

    def close(self, hook_timeout_s: float) -> None:
        """End the thread, and wait for a running function until it has run for the timeout."""
        self.data.is_closed = True
        self.wake()
        if threading.current_thread() is not self._thread:
            wait_until(lambda: self._find_obstacle(hook_timeout_s), math.inf)

    def submit(self, *, is_save: bool, hook_timeout_s: float | None) -> DataRequest:
        """Queue a request, and return it for `wait`."""
        request = DataRequest(is_save)
        if threading.current_thread() is self._thread:
            return replace(request, is_done=True, cause="its own function has requested the save")
        if not self._opening.wait():
            # Otherwise a new cluster would have no copy until its second snapshot.
            self._is_save_wanted |= is_save and self.data.gather_facts().head is None
            self.wake()
            return replace(request, is_done=True, cause=NOT_OPENED)
        if self._find_obstacle(hook_timeout_s) is None:
            self._requests.put(request)
        return request

    def wait(self, request: DataRequest, hook_timeout_s: float | None) -> str | None:
        """Wait for a request, and return why it has failed, or None.

        The timeout limits only the service's function. Each write has its own limit.
        """
        wait_until(lambda: request.is_done or self._find_obstacle(hook_timeout_s), math.inf)
        if request.is_done:
            return request.cause
        cause = self._find_obstacle(hook_timeout_s) or "the save has not finished in time"
        if request.is_save:
            self.data.mark_outdated()
            self._is_save_wanted = True
            self.wake()
        return cause

    def _find_obstacle(self, hook_timeout_s: float | None) -> str | None:
        """Return why a caller should not wait for the thread, or None."""
        if not self._thread.is_alive():
            return "the node is closed"
        return self._calls.find_hanging(hook_timeout_s).get(self.data.name)

    # -- On the thread

    def _run(self) -> None:
        with closing(self.data):
            try:
                self.data.check_at_start()
            except Exception as error:  # noqa: BLE001 - `start` raises it
                self._start_results.append(error)
            else:
                self._start_results.append(None)
            while not self.data.is_closed:
                requests = self._take_requests()
                self._end_interval_if_due()
                self._serve(requests)

    def _get_interval_end_s(self) -> float:
        return self._interval_began_s + max(SAVE_EVERY_MIN_S, self._node.get_backup_interval_s())

    def _end_interval_if_due(self) -> None:
        if (now_s := time.monotonic()) >= self._get_interval_end_s():
            self._interval_began_s = now_s
            self._is_first_interval = False
            self.data.adopt()
            if self._node.is_leader() and self.data.may_have_changed():
                self._is_save_wanted = True

    def _compute_wait_s(self) -> float:
        """Return the time until a step may be due. A change of the node wakes the thread."""
        now_s = time.monotonic()
        # A reload may shorten the interval.
        until_s = min(self._get_interval_end_s(), now_s + SAVE_EVERY_MIN_S)
        facts = self.data.gather_facts()
        if self._is_save_wanted or facts.is_unsaved_survivor or not facts.is_loaded:
            until_s = min(until_s, max(self._retry_at_s, now_s + _POLL_S))
        return max(0.0, until_s - now_s)

    def _serve(self, requests: list[DataRequest]) -> None:
        cause = self._take_steps(is_requested=any(request.is_save for request in requests))
        for request in requests:
            request.cause = cause if request.is_save else self._capture(request)
            request.is_done = True

    def _take_requests(self) -> list[DataRequest]:
        """Return all waiting requests, so that one save can answer several."""
        requests = []
        with suppress(queue.Empty):
            requests.append(self._requests.get(timeout=self._compute_wait_s()))
            while True:
                requests.append(self._requests.get_nowait())
        return [request for request in requests if request is not None]

    def _take_steps(self, *, is_requested: bool) -> str | None:
        """Load and save as far as that is due. Return why the data was not saved, or None."""
        restored = self.data.gather_facts().restored
        if is_requested or restored != self._restored:
            self._restored = restored
            self._end_backoff()
        if time.monotonic() < self._retry_at_s:
            return self.failure
        step = self._choose_step(is_requested=is_requested)
        if step not in (DataStep.WAIT, DataStep.SAVE):
            if cause := self._attempt("load", self._load, _LOAD_RETRY_MAX_S):
                return cause
            step = self._choose_step(is_requested=is_requested)
        if step is DataStep.SAVE:
            save = partial(self._save, is_requested=is_requested)
            return self._attempt("save", save, _SAVE_RETRY_MAX_S)
        return NOT_LOADED

    def _choose_step(self, *, is_requested: bool) -> DataStep:
        facts = replace(
            self.data.gather_facts(),
            # The caller may have seen a quorum that the status does not show yet.
            has_quorum=is_requested or self._node.has_quorum(),
            has_opened=self._opening.has_returned,
            is_save_wanted=is_requested or self._is_save_wanted,
        )
        return choose_step(facts)

    def _load(self) -> None:
        if self.data.catch_up():
            self._is_save_wanted = False
        self.failure = None

    def _save(self, *, is_requested: bool) -> None:
        self._is_save_wanted = False  # A caller that stops waiting for this save sets it again.
        try:
            has_changed = self.data.save()
        except BaseException:
            self._is_save_wanted = True
            raise
        self.failure = None
        if has_changed and not is_requested:  # The copy must not wait for a second interval.
            self._node.start_upload()

    def _capture(self, request: DataRequest) -> str | None:
        if not self.data.gather_facts().is_loaded:
            return self.failure or NOT_LOADED

        def serialize() -> None:
            request.copy = self.data.serialize()

        cause = self._attempt("save", serialize, _SAVE_RETRY_MAX_S)
        self._is_save_wanted |= cause is not None  # Only a save ends the alert.
        return cause

    def _attempt(self, label: str, step: Callable[[], None], delay_max_s: float) -> str | None:
        """Take a step. If it fails, report that, delay the retry, and return the cause."""
        try:
            step()
        except Overtaken as error:
            return str(error)
        except Exception as error:  # noqa: BLE001 - it is logged, alerted and retried
            self._retry_at_s = time.monotonic() + self._delay_s
            self._delay_s = min(2 * self._delay_s, delay_max_s)
            return self._report_failure(label, error)
        self._end_backoff()
        return None

    def _report_failure(self, label: str, error: Exception) -> str:
        # A service usually creates its file after `open`, and so may do that after the first save.
        if self._is_first_interval and self.data.is_yet_to_be_created(error):
            return str(error)
        traced: BaseException | None
        if isinstance(error, HookFailed):
            cause = str(error)
            traced = error.__cause__
        else:
            cause = f"the {label} failed: {describe_error(error)}"
            traced = None if isinstance(error, HeroctlError) else error
        if cause != self.failure:  # The retries may continue for days.
            exc_info = traced and redact_exception(traced)
            log.error("extension %s: %s", self.data.name, cause, exc_info=exc_info)
        self.failure = cause
        return cause

    def _end_backoff(self) -> None:
        self._retry_at_s = 0.0
        self._delay_s = _FIRST_RETRY_S
