"""Follow the feed with long-lived watches, and with consumers that resume from saved cursors."""

from __future__ import annotations

import math
import random
import time
from dataclasses import dataclass
from functools import partial
from typing import Final

from heroctl_core import Client
from heroctl_core.client.blocking.watching import Watch
from heroctl_core.client.retry import REQUEST_TIMEOUT_S
from heroctl_core.errors import Compacted

from ..faulty_cluster import FaultyCluster
from ..transaction_caller import UNAVAILABLE_ERRORS
from .feed import WATCH_PREFIX, Feed
from .history_probe import list_history_holders
from .watch_check import SILENCE, SILENCE_LIMIT_S, Interruption, WatchRecord
from .workers import Workers

_PERMANENT_WATCHES: Final = 3
# Faults drive those to a few nodes, so each node also gets a new watch after this many changes.
_PLACED_CHANGES: Final = 150
_PLACE_PAUSE_S: Final = 0.2
_CONSUMERS: Final = 2
_CONSUMED_CHANGES: Final = 20  # A consumer exits after this many.
_RESUME_DISTANCE: Final = 300  # A saved cursor is up to this many changes old: half a minute.
_PAUSE_S: Final = 0.5


@dataclass(frozen=True, slots=True)
class _Position:
    """A watch has been waiting for write number `awaited` since `since_s`."""

    awaited: int
    since_s: float


class WatchLoad:
    """Watchers whose clients have all addresses."""

    def __init__(self, cluster: FaultyCluster, feed: Feed, workers: Workers, *, seed: int) -> None:
        self.records: list[WatchRecord] = []
        self.interruptions: list[Interruption] = []
        self._cluster = cluster
        self._feed = feed
        self._workers = workers
        self._rng = random.Random(seed)
        self._waiting: dict[str, tuple[Watch, _Position]] = {}
        self._saved_cursors: dict[int, str] = {}  # The key is the write that follows the cursor.

    def start(self) -> None:
        """Start the watchers."""
        for number in range(_PERMANENT_WATCHES):
            self._workers.repeat(partial(self._follow, f"watch {number}"), _PAUSE_S)
        for name in self._cluster.machines:
            self._workers.repeat(partial(self._follow_from_node, name), _PLACE_PAUSE_S)
        for number in range(_CONSUMERS):
            self._workers.repeat(partial(self._resume, f"consumer {number}"), _PAUSE_S)
        self._workers.repeat(self._record_silences, _PAUSE_S)

    def close_watches(self) -> None:
        """End the open watches. Set the workers' `stopped` first."""
        for watch, _ in self._waiting.copy().values():
            watch.close()

    def _follow(self, watcher: str) -> None:
        first, cursor = self._feed.position
        with self._cluster.connect_through_proxies() as client:
            self._watch(client, WatchRecord(watcher, False, first), cursor, math.inf)

    def _follow_from_node(self, name: str) -> None:
        """Create a client, and watch if its random choice is the node `name`."""
        if self._cluster.machines[name].process is None:
            return
        with self._cluster.connect_through_proxies() as client:
            if client.get("/v1/status").body["node"] == name:
                first, cursor = self._feed.position
                record = WatchRecord(f"watch begun on {name}", False, first)
                self._watch(client, record, cursor, _PLACED_CHANGES)

    def _resume(self, watcher: str) -> None:
        newest = len(self._feed.acknowledged_s)
        first = self._rng.randint(max(0, newest - _RESUME_DISTANCE), newest)
        if cursor := self._saved_cursors.get(first):
            with self._cluster.connect_through_proxies() as client:
                self._watch(client, WatchRecord(watcher, True, first), cursor, _CONSUMED_CHANGES)

    def _watch(self, client: Client, record: WatchRecord, cursor: str, limit: float) -> None:
        """Read up to `limit` changes, and record why the watch ended early."""
        self.records.append(record)
        position = _Position(record.first, time.monotonic())
        try:
            with client.watch(WATCH_PREFIX, since=cursor) as watch:
                self._read_changes(watch, record, limit)
        except (Compacted, *UNAVAILABLE_ERRORS) as error:
            until_s = time.monotonic()
            if record.watcher in self._waiting:
                watch, position = self._waiting.pop(record.watcher)
                cursor = str(watch.cursor)
            since_s = max(position.since_s, until_s - REQUEST_TIMEOUT_S)
            holders = list_history_holders(self._cluster, cursor)
            reason = type(error).__name__
            self.interruptions.append(
                Interruption(record.watcher, reason, position.awaited, since_s, until_s, holders)
            )
        else:
            del self._waiting[record.watcher]

    def _read_changes(self, watch: Watch, record: WatchRecord, limit: float) -> None:
        self._waiting[record.watcher] = watch, _Position(record.first, time.monotonic())
        if self._workers.stopped.is_set():  # `close_watches` may have missed this watch.
            return
        for change in watch:
            number = change.value.value
            record.delivered.append(number)
            self._saved_cursors[number + 1] = str(watch.cursor)
            self._waiting[record.watcher] = watch, _Position(number + 1, time.monotonic())
            if len(record.delivered) >= limit:
                return
        assert self._workers.stopped.is_set(), f"{record.watcher} ended without an error"

    def _record_silences(self) -> None:
        until_s = time.monotonic()  # It is taken first, so the positions are at least as new.
        since_s = until_s - SILENCE_LIMIT_S
        for watcher, (watch, position) in self._waiting.copy().items():
            if position.since_s < since_s:
                holders = list_history_holders(self._cluster, str(watch.cursor))
                self.interruptions.append(
                    Interruption(watcher, SILENCE, position.awaited, since_s, until_s, holders)
                )
