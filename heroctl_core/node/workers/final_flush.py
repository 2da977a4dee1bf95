"""Store the last writes of a closing client of `connect`, with `recover` or `SnapshotHooks`.

A container kills the node's process as soon as its main process exits, so the node may never close.
"""

from __future__ import annotations

import logging
import math
import time
from contextlib import suppress
from typing import Final

from ...client.blocking.client import Client
from ...errors import HeroctlError, UsageError
from ...raft.interface import Mode

FLUSH_LIMIT_S: Final = 7.0
_REQUEST_S: Final = 0.5  # The node has received a request by then, and continues on its own.
_RETRY_S: Final = 1.0

log = logging.getLogger("heroctl.workers")


class FinalFlush:
    """The flush at the end of a client's `close`. The views of a client share one."""

    def __init__(self) -> None:
        self.is_needed = False
        self.used_s = 0.0  # The part of the time limit that releasing locks has taken.
        self._until_s = math.inf  # This is a monotonic time.

    def start_upload(self, client: Client) -> None:
        """Start an upload, because the process may be killed while it waits for its tasks."""
        if self.is_needed:
            with suppress(HeroctlError):  # `finish` reports a failure.
                client.within(_REQUEST_S).continuous_backup.flush()

    def finish(self, client: Client) -> None:
        """Wait until every destination has all changes, or log an error. Idempotent.

        A call that follows an interrupted one gets only the remaining time.
        """
        if not self.is_needed:
            return
        until_s = min(self._until_s, time.monotonic() + FLUSH_LIMIT_S - self.used_s)
        self._until_s = until_s
        while problem := _try_flush(client, until_s):
            if time.monotonic() + _RETRY_S + _REQUEST_S > until_s:
                log.error(
                    "this client is closing, and its writes may not be backed up: %s", problem
                )
                break
            time.sleep(_RETRY_S)
        self.is_needed = False


def _try_flush(client: Client, until_s: float) -> str | None:
    """Flush, and return why that has failed, or None."""

    def limit_client() -> Client:
        return client.within(max(_REQUEST_S, until_s - time.monotonic()))

    try:
        status = limit_client().status()
        if not status.generation:
            return None  # The node still waits for a recovery, so it has accepted no write.
        if status.mode == Mode.READ_ONLY:
            # A node that has just lost its quorum uploads during the retries.
            return "its node is read-only, so it cannot confirm its last upload"
        behind = limit_client().continuous_backup.flush().behind
    except UsageError:  # Continuous backup is off, which only the node knows for certain.
        return None
    except HeroctlError as error:
        return error.message
    return f"changes are missing at {', '.join(behind)}" if behind else None
