"""Sample the ages of local caches, in a client or in a service that embeds a node."""

from __future__ import annotations

import threading
import time
from pathlib import Path
from typing import Final

from heroctl_core import Client, ControlPlane, LocalCopy, Setting

from .age_check import AgeSample, ReadKind
from .age_journal import record_sample
from .feed import PREFIX, find_first_missing

SAMPLE_PAUSE_S: Final = 0.1
SLOW_CALLBACKS_FILE: Final = "slow-callbacks"  # Callbacks are slow while this file exists.
_SLOW_CALLBACK_S: Final = 0.3  # The feed changes about three times as often.


class CacheReader:
    """Two caches of the feed, one of which has a callback that a fault can slow down."""

    def __init__(
        self, source: Client | ControlPlane, kind: ReadKind, name: str, directory: Path
    ) -> None:
        self._source = source
        self._kind = kind
        self._directory = directory
        self._callbacks = {name: None, f"{name}, on_change": self._on_change}
        self._caches: dict[str, LocalCopy[Setting]] = {}
        self._closed = threading.Event()

    def sample(self) -> None:
        """Record the age and the contents of each cache, after opening it if necessary."""
        for reader, on_change in self._callbacks.items():
            if reader not in self._caches:
                self._caches[reader] = self._source.settings.follow(PREFIX, on_change=on_change)
            cache = self._caches[reader]
            started_s = time.monotonic()
            age_s = cache.age_s
            missing = find_first_missing(row.value for row in cache.values())
            sample = AgeSample(self._kind, reader, started_s, age_s, missing, time.monotonic())
            record_sample(self._directory, sample)

    def close(self) -> None:
        """Close the caches."""
        self._closed.set()
        for cache in self._caches.values():
            cache.close()

    def _on_change(self, name: str, row: Setting | None) -> None:
        if (self._directory / SLOW_CALLBACKS_FILE).exists():
            self._closed.wait(_SLOW_CALLBACK_S)
