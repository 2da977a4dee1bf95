"""Server logging to stderr, with one line of text or JSON per record.

Both formats include the fields passed as `extra={...}`. Under systemd, each line starts with a
priority prefix. The journal strips it and uses it for filters such as `journalctl -p warning`.
"""

from __future__ import annotations

import json
import logging
import os
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Final

from heroctl_core.base import portable
from heroctl_core.base.log_handler import NonBlockingLogHandler
from heroctl_core.base.redaction import redact
from heroctl_core.config.model import Log

from .output import escape_to_single_line

_PRIORITIES: Final = {"DEBUG": 7, "INFO": 6, "WARNING": 4, "ERROR": 3, "CRITICAL": 2}
_STANDARD_RECORD_FIELDS: Final = frozenset(vars(logging.makeLogRecord({}))) | {
    "message",
    "asctime",
    "taskName",
}


class _TextLogFormatter(logging.Formatter):
    """A formatter that writes time, level, logger, message and extra fields on one line.

    Control characters are escaped, because messages can contain client input. The time is omitted
    for the journal, which adds its own.
    """

    converter = time.gmtime  # type: ignore[assignment]
    default_msec_format = "%s.%03dZ"
    default_time_format = "%Y-%m-%dT%H:%M:%S"

    def __init__(self, *, journal: bool) -> None:
        super().__init__(
            ("" if journal else "%(asctime)s ") + "%(levelname)s %(name)s: %(message)s"
        )
        self._journal = journal

    def format(self, record: logging.LogRecord) -> str:
        fields = "".join(
            f" {name}={value}" for name, value in _get_extra_log_fields(record).items()
        )
        line = escape_to_single_line(redact(super().format(record) + fields))
        return _add_journal_priority_prefix(record, line) if self._journal else line


class _JsonLogFormatter(logging.Formatter):
    """A formatter that writes a JSON object with time, level, logger, message and node.

    Extra fields are included, but cannot override the standard ones.
    """

    def __init__(self, node: str, *, journal: bool) -> None:
        super().__init__()
        self._node = node
        self._journal = journal

    def format(self, record: logging.LogRecord) -> str:
        second = time.strftime("%Y-%m-%dT%H:%M:%S", time.gmtime(record.created))
        fields = {
            "time": f"{second}.{int(record.msecs):03}Z",
            "level": record.levelname.lower(),
            "logger": record.name,
            "message": record.getMessage(),
            "node": self._node,
        }
        if record.exc_info:
            fields["exception"] = self.formatException(record.exc_info)
        values = {**fields, **_get_extra_log_fields(record), **fields}
        values |= {key: redact(value) for key, value in values.items() if isinstance(value, str)}
        line = json.dumps(values, default=str)
        return _add_journal_priority_prefix(record, line) if self._journal else line


def log_to_stderr() -> None:
    """Send this process's logs to stderr, using the default level and format."""
    logging.basicConfig(handlers=[NonBlockingLogHandler()], force=True)
    apply_log_config(Log(), node="")


@contextmanager
def server_logging() -> Iterator[None]:
    """Log to stderr without blocking for the duration of the block.

    If the process that reads stderr stalls, the node keeps running and can still exit.
    """
    log_to_stderr()
    # By default, warnings and the exceptions of threads are written directly to stderr.
    logging.captureWarnings(True)
    previous_hook = threading.excepthook
    threading.excepthook = _log_thread_exception
    try:
        yield
    finally:
        threading.excepthook = previous_hook
        logging.captureWarnings(False)
        for handler in logging.getLogger().handlers:
            handler.flush()
        _discard_stderr_if_blocked()


def _log_thread_exception(failure: threading.ExceptHookArgs) -> None:
    name = failure.thread.name if failure.thread else "unknown"
    logging.getLogger("heroctl.server").error("thread %s died", name, exc_info=failure.exc_value)


def _discard_stderr_if_blocked() -> None:
    """Redirect a full stderr to /dev/null, so that printing a final error cannot block the exit."""
    if not portable.wait_until_writable(2, 0):
        with Path(os.devnull).open("wb") as null:
            os.dup2(null.fileno(), 2)


def apply_log_config(log: Log, *, node: str) -> None:
    """Apply the configured log level and format to all subsequent records.

    Third-party libraries never log below `info`, because their debug output contains tokens and
    signatures.
    """
    journal = _is_stderr_journal()
    formatter = (
        _JsonLogFormatter(node, journal=journal)
        if log.format == "json"
        else _TextLogFormatter(journal=journal)
    )
    root = logging.getLogger()
    level = logging.getLevelNamesMapping()[log.level.upper()]
    for handler in root.handlers:
        handler.setFormatter(formatter)
    root.setLevel(max(level, logging.INFO))
    logging.getLogger("heroctl").setLevel(level)
    logging.getLogger("heroctl.api").setLevel(logging.DEBUG if log.requests else logging.NOTSET)


def _get_extra_log_fields(record: logging.LogRecord) -> dict[str, Any]:
    return {
        name: value for name, value in vars(record).items() if name not in _STANDARD_RECORD_FIELDS
    }


def _add_journal_priority_prefix(record: logging.LogRecord, line: str) -> str:
    return f"<{_PRIORITIES.get(record.levelname, 6)}>{line}"


def _is_stderr_journal() -> bool:
    status = os.fstat(2)
    return os.environ.get("JOURNAL_STREAM") == f"{status.st_dev}:{status.st_ino}"
