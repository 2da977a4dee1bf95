"""Handle file descriptor exhaustion in network listeners.

The limit applies to the whole process, so all listeners report to one shared object.
"""

from __future__ import annotations

import errno
import logging
import math
import threading
import time
from typing import Final

from ... import limits
from .. import portable

# accept() fails with these until something is closed, while the listener stays readable.
EXHAUSTED: Final = frozenset({errno.EMFILE, errno.ENFILE, errno.ENOBUFS, errno.ENOMEM})
_REPORT_EVERY_S: Final = 60.0

log = logging.getLogger("heroctl.server")


def is_reserved_descriptor(fd: int) -> bool:
    """Return whether `fd` is so close to the open-file limit that clients may not use it.

    The kernel hands out the lowest free number, so a high number means that few descriptors are
    left.
    """
    limit = portable.get_open_file_limit()
    return fd >= limit - min(limits.RESERVED_FILES, limit // 4)


class AcceptFailures:
    """Connections that could not be accepted, logged once a minute per listener. Thread-safe."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._logged_s: dict[str, float] = {}
        self._latest: dict[str, tuple[float, str]] = {}

    def record(self, listener: str, cause: str) -> None:
        """Record that `listener` could not accept a connection."""
        now_s = time.monotonic()
        limit = portable.get_open_file_limit()
        message = (
            f"{listener} cannot accept connections: {cause}; the limit is {limit} open files, "
            "raise it with LimitNOFILE or ulimit -n"
        )
        with self._lock:
            self._latest[listener] = now_s, message
            if now_s - self._logged_s.get(listener, -math.inf) < _REPORT_EVERY_S:
                return
            self._logged_s[listener] = now_s
        log.warning("%s", message)

    def list_warnings(self) -> list[str]:
        """Return a warning for each listener that failed in the last minute."""
        since_s = time.monotonic() - _REPORT_EVERY_S
        with self._lock:
            return [message for at_s, message in self._latest.values() if at_s > since_s]


accept_failures: Final = AcceptFailures()
