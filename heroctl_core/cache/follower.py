"""The background thread that keeps a local cache up to date, including after a fork."""

from __future__ import annotations

import _thread
import logging
import math
import random
import threading
from collections.abc import Callable, Iterator
from typing import Final, Generic, Protocol, TypeVar

from ..base.portable import seconds_since_boot
from ..base.threads.forks import detect_fork, register_fork_cleanup
from ..base.threads.library_threads import create_library_thread
from ..base.threads.starts import start_or_refuse
from ..errors import (
    CommandRejected,
    HeroctlError,
    NodeFault,
    NotApplied,
    UnsupportedVersion,
    UsageError,
)
from .contents import CacheContents, OnChange

T = TypeVar("T")

INITIAL_LOAD_TIMEOUT_S: Final = 15.0  # The initial load fails if no rows arrive for this long.
# The first read after a fork waits this long to catch up, then uses the rows that it has.
_FORK_CATCH_UP_S: Final = 2.0
# Retry delays are random up to a bound, which doubles from the first value to the second.
_RETRY_DELAYS_S: Final = (0.1, 5.0)
_POLL_INTERVALS_S: Final = (
    0.002,
    0.1,
)  # The range of intervals at which a waiting reader wakes the stream.

log = logging.getLogger("heroctl.copies")


class CacheSource(Protocol[T]):
    """The source of a cache's rows and changes."""

    def stream_into(self, contents: CacheContents[T], updated: threading.Event) -> None:
        """Stream changes into `contents` from its cursor, reloading all rows first if needed.

        The source sets `updated` each time it advances the cursor. It raises a HeroctlError if the
        stream breaks, and the caller then retries unless the error is permanent: a UsageError, or a
        CommandRejected other than Denied. Returning normally means that no more changes will come;
        the cached rows stay readable.
        """

    def wake(self) -> None:
        """Ask the stream to report its position soon, because a reader is waiting. Thread-safe."""

    def close(self) -> None:
        """Make `stream_into` end soon. Thread-safe."""


class CacheUpdater(Generic[T]):
    """Streams a source into a cache, and reconnects whenever the stream breaks. Thread-safe.

    Threads and asyncio tasks sleep differently, so the waiting methods are generators that yield
    the number of seconds for the caller to sleep.
    """

    def __init__(
        self, noun: str, source: CacheSource[T], on_change: OnChange[T] | None = None
    ) -> None:
        self._noun = noun
        self._source = source
        self._contents: CacheContents[T] = CacheContents(on_change)
        self._fatal_error: HeroctlError | None = None  # Why the cache can no longer be read.
        self._stream_error: HeroctlError | None = None  # Why the stream last broke.
        self.resumes_unread = on_change is not None  # Whether a fork resumes it without a read.
        self._this_thread = threading.local()  # Only the stream's thread has `is_streaming`.
        self._reset_threads()
        register_fork_cleanup(self)

    def load_initial_rows(self, timeout_s: float = math.inf) -> Iterator[float]:
        """Start the stream, and yield seconds to sleep until the first load succeeds or fails.

        Without a timeout, it keeps waiting for as long as rows keep arriving.
        """
        contents = self._contents
        self._start_stream_thread()
        self._is_started = True
        has_timeout = timeout_s < math.inf
        wait_s = timeout_s if has_timeout else INITIAL_LOAD_TIMEOUT_S
        while True:
            received = contents.reloaded_count
            yield from self._poll_until(
                lambda: contents.cursor or contents.refused or self._fatal_error, wait_s
            )
            if has_timeout or contents.reloaded_count <= received:
                break
        if contents.cursor is None:
            amount = "not all" if has_timeout else "no"
            message = f"{amount} {self._noun} rows were received within {wait_s:g} s"
            raise contents.refused or self._fatal_error or self._stream_error or NotApplied(message)

    def wait_for_revision(self, revision: int, timeout_s: float) -> Iterator[float]:
        """Yield delays until the cache reaches `revision`. Raise NotApplied after `timeout_s`."""
        if type(revision) is not int or revision < 0:
            raise UsageError(f"revision is {revision!r}, not a non-negative integer")
        if type(timeout_s) not in (int, float) or not timeout_s >= 0:
            raise UsageError(f"timeout_s is {timeout_s!r}, not a number of seconds")
        yield from self._poll_until(lambda: self.get_contents().revision >= revision, timeout_s)
        if (reached := self.get_contents().revision) < revision:
            raise NotApplied(
                f"the {self._noun} cache is at revision {reached}, not yet at {revision}, "
                f"after {timeout_s:g} s",
                hint="wait again, or read the cached rows; age_s says how stale they may be",
            )

    def pause(self, seconds: float) -> None:
        """Block the calling thread for `seconds`, or until the cache is updated."""
        self._updated.wait(seconds)

    def get_contents(self) -> CacheContents[T]:
        """Return the contents of the cache, or raise the error that prevents reading them."""
        detect_fork()
        # After a fork, the rows may be hours behind the parent's.
        if not self._is_started and not self._is_stream_thread():
            self._resume_stream()
        if (error := self._fatal_error or self._contents.refused) is not None:
            raise error.with_traceback(None)  # The traceback would otherwise grow with every read.
        return self._contents

    def end(self, error: HeroctlError) -> None:
        """Stop the stream, and make all later reads raise `error`. Idempotent."""
        detect_fork()
        self._fatal_error = self._fatal_error or error
        self._contents.drop_callback()
        self._ended.set()
        self._updated.set()
        self._source.close()

    def reset_after_fork(self) -> None:
        """Resume the stream now if a callback waits for changes, and otherwise at the next read."""
        self._reset_threads()
        # A callback that starts a process must not run again in that process, and start another.
        if self.resumes_unread and self._fatal_error is None and not self._is_stream_thread():
            # Thread.start would wait. Under gevent, that lets other greenlets run in a child that
            # was forked only to execute a program.
            _thread.start_new_thread(self._resume_stream, ())

    def _is_stream_thread(self) -> bool:
        return hasattr(self._this_thread, "is_streaming")

    def _resume_stream(self) -> None:
        with self._start_lock:
            if not self._is_started:
                self._start_stream_thread()
                for pause_s in self._poll_until(
                    lambda: self._contents.is_current, _FORK_CATCH_UP_S
                ):
                    self.pause(pause_s)
                self._is_started = True

    def _reset_threads(self) -> None:
        self._contents.begin_stream()
        self._is_started = False
        self._start_lock = threading.Lock()
        self._updated = threading.Event()
        self._ended = threading.Event()

    def _poll_until(self, is_ready: Callable[[], object], timeout_s: float) -> Iterator[float]:
        until_s = seconds_since_boot() + timeout_s
        delay_s = _POLL_INTERVALS_S[0]
        while not is_ready() and (left_s := until_s - seconds_since_boot()) > 0:
            self._updated.clear()
            self._source.wake()
            yield min(left_s, delay_s)
            delay_s = min(2 * delay_s, _POLL_INTERVALS_S[1])

    def _start_stream_thread(self) -> None:
        if self._fatal_error is None:
            thread = create_library_thread(self._stream_changes_with_retries, name="heroctl-copy")
            start_or_refuse(thread)

    def _stream_changes_with_retries(self) -> None:
        self._this_thread.is_streaming = True
        pause_s = _RETRY_DELAYS_S[0]
        fork_count = detect_fork()
        # Under gevent this thread survives a fork, and then leaves the work to its successor.
        while self._fatal_error is None and detect_fork() == fork_count:
            cursor = self._contents.cursor
            self._contents.begin_stream()
            try:
                self._source.stream_into(self._contents, self._updated)
                return
            except HeroctlError as error:
                self._handle_stream_error(error)
                # The stream made progress, so reset the backoff.
                if cursor != self._contents.cursor:
                    pause_s = _RETRY_DELAYS_S[0]
                self._ended.wait(random.uniform(0, pause_s))
                # Warn once, when the outage is no longer brief.
                if pause_s < _RETRY_DELAYS_S[1] <= 2 * pause_s:
                    log.warning("the %s cache is not receiving updates: %s", self._noun, error)
                pause_s = min(2 * pause_s, _RETRY_DELAYS_S[1])
            # Fail all reads, or readers would mistake stale rows for current ones.
            except Exception as error:
                log.exception("the %s cache failed", self._noun)
                self.end(NodeFault(f"the {self._noun} cache failed: {error!r}"))

    def _handle_stream_error(self, error: HeroctlError) -> None:
        """Handle a broken stream: deny reads, end the cache or allow a retry."""
        self._stream_error = error
        if error.reason == "denied":  # The permission may be restored.
            self._contents.deny_reads(error)
            self._updated.set()
        elif isinstance(error, CommandRejected | UsageError | UnsupportedVersion):
            self.end(error)
        else:
            log.info("the %s cache will reconnect: %s", self._noun, error)
