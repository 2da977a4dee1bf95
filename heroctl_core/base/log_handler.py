"""A log handler that cannot block a node or flood its log.

A standard `StreamHandler` blocks every thread that logs once the pipe behind it is full, which
includes the API's event loop and the Raft thread. `QueueHandler` avoids that, but neither bounds
its memory in bytes nor reports what it drops, and its listener blocks when it is stopped.
"""

from __future__ import annotations

import logging
import os
import stat
import threading
import time
from collections import Counter
from typing import Final

from .. import limits
from . import portable
from .batching import split_into_batches
from .threads.library_threads import create_library_thread

_FLUSH_TIMEOUT_S: Final = 2.0
_BATCH_S: Final = 0.005  # fewer wake-ups leave the GIL to the threads that serve requests
_REPORT_EVERY_S: Final = 1.0
_REPEAT_WINDOW_S: Final = 60.0
# These write one line for each request or alert, and each of those lines matters.
_UNLIMITED_LOGGERS: Final = frozenset({"heroctl.api", "heroctl.alerts"})


class RepeatLimit:
    """Limit how often one logging statement may warn in each minute. Not thread-safe."""

    def __init__(self) -> None:
        self._counts: Counter[tuple[str, int]] = Counter()
        self._suppressed: dict[tuple[str, int], str] = {}  # the last message of each statement
        self._window_end_s = 0.0

    def allows(self, record: logging.LogRecord) -> bool:
        """Count a record, and return whether it may be written."""
        if record.levelno < logging.WARNING or record.name in _UNLIMITED_LOGGERS:
            return True
        statement = record.pathname, record.lineno
        self._counts[statement] += 1
        if self._counts[statement] <= limits.LOG_REPEATS_PER_MINUTE:
            return True
        self._suppressed[statement] = f"{record.name}: {record.getMessage()}"
        return False

    def advance(self, now_s: float) -> list[str]:
        """Start a new one-minute rate limit window if the current window has ended.

        Return one summary for each log message that was suppressed in the window that ended.
        """
        if now_s < self._window_end_s:
            return []
        reports = [
            f"suppressed {self._counts[statement] - limits.LOG_REPEATS_PER_MINUTE} repeats of a "
            f"message; the last one was: {message}"
            for statement, message in self._suppressed.items()
        ]
        self._counts.clear()
        self._suppressed.clear()
        self._window_end_s = now_s + _REPEAT_WINDOW_S
        return reports


class NonBlockingLogHandler(logging.Handler):
    """A logging handler that writes to a file descriptor without waiting for its reader.

    Lines for a pipe, socket or terminal are queued for a background thread. When the queue is
    full or a write fails, lines are dropped and counted. A regular file is written directly, so
    a crash loses no line. A warning that repeats more than 60 times a minute is summarized.
    The handler is thread-safe. Create it after a fork, not before.

    Args:
        fd: The file descriptor; the default is stderr. The handler does not close it.

    Attributes:
        dropped_lines: The number of lines dropped so far.
    """

    def __init__(self, fd: int = 2) -> None:
        super().__init__()
        self.dropped_lines = 0
        self._fd = fd
        self._is_file = stat.S_ISREG(os.fstat(fd).st_mode)
        self._changed = threading.Condition()  # guards all of the following
        self._reported_lines = 0
        self._repeats = RepeatLimit()
        self._repeats.advance(time.monotonic())
        self._queue: list[bytes] = []
        self._unwritten_bytes = 0
        self._flush_timed_out = self._is_closed = False
        self._writer = create_library_thread(self._run_writer, name="heroctl-log")
        self._writer.start()

    def emit(self, record: logging.LogRecord) -> None:
        """Write or queue one record, or count it as dropped.

        Args:
            record: The log record to format and write.
        """
        try:
            with self._changed:
                if not self._repeats.allows(record):
                    return
            line = self._encode_record(record)
        except Exception:  # noqa: BLE001 - a handler must not raise into the code that logs
            self.handleError(record)
            return
        if self._is_file and self._write(line):
            return
        with self._changed:
            if self._is_file or self._unwritten_bytes + len(line) > limits.LOG_QUEUE_BYTES:
                self.dropped_lines += 1
                return
            self._queue.append(line)
            self._unwritten_bytes += len(line)
            self._changed.notify_all()

    def flush(self) -> None:
        """Wait up to two seconds for queued lines to be written.

        After a timeout, further calls return immediately until the output accepts data again.
        """
        with self._changed:
            if not self._flush_timed_out:
                self._flush_timed_out = not self._changed.wait_for(
                    lambda: not self._unwritten_bytes, _FLUSH_TIMEOUT_S
                )

    def close(self) -> None:
        """Flush, and stop the background thread."""
        self.flush()
        with self._changed:
            self._is_closed = True
            self._changed.notify_all()
        if not self._flush_timed_out:
            # The caller may close the descriptor next, and another file may then get its number.
            self._writer.join(_FLUSH_TIMEOUT_S)
        super().close()

    def _encode_record(self, record: logging.LogRecord) -> bytes:
        return (self.format(record) + "\n").encode(errors="backslashreplace")

    def _run_writer(self) -> None:
        while not self._is_closed:
            with self._changed:
                self._changed.wait_for(lambda: self._queue or self._is_closed, _REPORT_EVERY_S)
                lines = self._queue
                self._queue = []
            # A pipe does not interleave writes of this size with those of other processes.
            batches = split_into_batches(lines, len, max_bytes=portable.PIPE_BUF)
            failed = sum(len(batch) for batch in batches if not self._write(b"".join(batch)))
            with self._changed:
                self.dropped_lines += failed
            self._report_lost_log_lines()
            with self._changed:
                self._unwritten_bytes -= sum(map(len, lines))
                self._flush_timed_out = False
                self._changed.notify_all()
            time.sleep(_BATCH_S)

    def _report_lost_log_lines(self) -> None:
        with self._changed:
            dropped = self.dropped_lines
            reports = self._repeats.advance(time.monotonic())
        for report in reports:
            self._write_warning(report)
        unreported = dropped - self._reported_lines
        if unreported and self._write_warning(_describe_dropped_lines(unreported)):
            self._reported_lines = dropped

    def _write_warning(self, message: str) -> bool:
        record = logging.LogRecord("heroctl.log", logging.WARNING, __file__, 0, message, (), None)
        return self._write(self._encode_record(record))

    def _write(self, data: bytes) -> bool:
        """Write all of `data`; return False if the descriptor fails."""
        while data:
            try:
                data = data[os.write(self._fd, data) :]
            except BlockingIOError:  # another process made the shared descriptor non-blocking
                portable.wait_until_writable(self._fd, None)
            except OSError:
                return False
        return True


def _describe_dropped_lines(count: int) -> str:
    return f"dropped {count} log lines: the log output was blocked or could not be written"


def _find_non_blocking_handlers() -> list[NonBlockingLogHandler]:
    handlers = (*logging.getLogger().handlers, *logging.getLogger("heroctl").handlers)
    return [handler for handler in handlers if isinstance(handler, NonBlockingLogHandler)]


def count_dropped_lines() -> int:
    """Return how many lines the handlers of HeroCtl's loggers have dropped."""
    return sum(handler.dropped_lines for handler in _find_non_blocking_handlers())


def list_drop_warnings() -> list[str]:
    """Return a warning for each handler whose output has not recovered from dropping lines."""
    counts = (
        handler.dropped_lines - handler._reported_lines for handler in _find_non_blocking_handlers()
    )
    return [_describe_dropped_lines(count) for count in counts if count]
