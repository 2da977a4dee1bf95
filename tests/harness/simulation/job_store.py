"""An event loop, and a store with watches and controllers that run on it in simulated time."""

from __future__ import annotations

import heapq
import math
import random
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass, field, replace
from functools import partial
from itertools import count
from types import SimpleNamespace
from typing import Any

from heroctl_core import Change, Conflict, Context, HeroctlError, NotFound, Unreachable
from heroctl_core.controller.queue import compute_backoff_s
from heroctl_core.values.rows import Job, Setting

TABLES = ("jobs", "nodes", "settings", "secrets", "ingress")
NODE_SILENCE_S = 30.0
_REQUIRED: Any = object()


class EventLoop:
    """A queue of calls. It also serves as the `time` module of the code under test."""

    def __init__(self, dice: random.Random) -> None:
        self.dice = dice
        self.now_s = 0.0
        self.process: StoreClient | None = None  # whose call is running
        self._calls: list[tuple[float, int, Callable[[], object], StoreClient | None]] = []
        self._sequence = count()

    def monotonic(self) -> float:
        return self.now_s

    def call_later(
        self, delay_s: float, call: Callable[[], object], process: StoreClient | None = None
    ) -> None:
        """Make the call after the delay, unless `process` has been killed by then."""
        heapq.heappush(self._calls, (self.now_s + delay_s, next(self._sequence), call, process))

    def run_for(self, seconds: float) -> None:
        end_s = self.now_s + seconds
        while self._calls and self._calls[0][0] <= end_s:
            self.now_s, _, call, self.process = heapq.heappop(self._calls)
            if self.process is None or self.process.is_alive:
                call()
        self.now_s = end_s


class JobStore:
    """The cluster's rows, each under the revision of its last write. It is also its own view."""

    def __init__(self, loop: EventLoop, on_write: Callable[[str, Any], None]) -> None:
        self.loop = loop
        self._on_write = on_write
        self.revision = 1
        self.restored_revision = 0
        self.epoch = 0
        self.is_up = True
        self.tables: dict[str, dict[str, int]] = {table: {} for table in TABLES}
        self.rows: dict[int, Any] = {}
        self.clients: list[StoreClient] = []
        self.heartbeats_s: dict[str, float] = {}
        self._listening_s = 0.0
        self._mark_lost_nodes()

    def get(self, table: str, name: str) -> int | None:
        return self.tables[table].get(name)

    def by_name(self, table: str, prefix: str = "") -> list[tuple[str, int]]:
        return sorted(item for item in self.tables[table].items() if item[0].startswith(prefix))

    items = by_name

    def count(self, table: str) -> int:
        return len(self.tables[table])

    def fingerprint(self, table: str) -> int:
        return hash(tuple(self.tables[table].values()))

    def find(self, table: str, name: str) -> Any:
        return self.rows.get(self.tables[table].get(name, 0))

    def put(self, table: str, row: Any, stamp: str | None = "revision") -> None:
        """Write a row, and set its field `stamp` to the new revision."""
        self.revision += 1
        row = self.rows[self.revision] = replace(row, **{stamp: self.revision} if stamp else {})
        self.tables[table][row.name] = self.revision
        self._on_write(table, row)
        self._notify(Change("", self.revision, "put", table, row.name, row))

    def delete(self, table: str, name: str) -> None:
        if (key := self.tables[table].pop(name, None)) is not None:
            self.revision += 1
            self._notify(Change("", self.revision, "delete", table, name, self.rows[key]))

    def save(self) -> dict[str, dict[str, int]]:
        return {table: dict(rows) for table, rows in self.tables.items()}

    def restore(self, backup: Mapping[str, dict[str, int]]) -> None:
        self.tables = {table: dict(rows) for table, rows in backup.items()}
        self.revision = self.restored_revision = self.revision + 1
        self.epoch += 1
        self.elect_leader()

    def elect_leader(self) -> None:
        """Start or restart the cluster. It knows no heartbeats, and all watches are reopened."""
        self.is_up, self.heartbeats_s, self._listening_s = True, {}, self.loop.now_s
        for client in self.clients:
            client.reopen_watches()

    def _notify(self, change: Change) -> None:
        self.clients = [client for client in self.clients if client.is_alive]
        key = f"{change.kind}/{change.name}"
        for client in self.clients:
            for controller in client.controllers if client.link.is_connected else ():
                controller.notify(key, change)

    def _mark_lost_nodes(self) -> None:
        for name in self.tables["nodes"] if self.is_up else ():
            silence_s = self.loop.now_s - self.heartbeats_s.get(name, self._listening_s)
            if silence_s > NODE_SILENCE_S and (node := self.find("nodes", name)).state == "ready":
                self.put("nodes", replace(node, state="lost"), None)
        self.loop.call_later(5, self._mark_lost_nodes)


@dataclass
class StoreLink:
    """The network between a machine and the cluster."""

    is_connected: bool = True
    latency_s: float = 0.1  # the longest delay of a reconcile


class StoreTable:
    """The methods of `cp.jobs`, `cp.nodes` and the other services that the orchestrator calls."""

    def __init__(self, client: StoreClient, table: str) -> None:
        self._reach = client.reach
        self._store = client.store
        self._table = table

    def get(self, name: str, default: Any = _REQUIRED, **_: object) -> Any:
        if (row := self._reach().find(self._table, name)) is None and default is _REQUIRED:
            raise NotFound(f"{name} does not exist")
        if row and self._table == "nodes" and name in self._store.heartbeats_s:
            return replace(row, seen_ms=1_000_000 + int(self._store.heartbeats_s[name] * 1000))
        return row

    def _list_managed(self) -> Iterable[Job]:
        return self.list()

    def list(self, prefix: str = "", **_: object) -> list[Any]:
        return [self._store.rows[key] for _, key in self._reach().by_name(self._table, prefix)]

    def _decode_row(self, _: str, key: int) -> Any:
        return self._store.rows[key]

    def put(self, name: str, value: object, expect: int | None = None) -> None:
        row = self.get(name, None)
        if expect not in (None, row.revision if row else 0):
            raise Conflict(f"{name} has changed")
        self._store.put(self._table, Setting(name, value, 1, 0, 0, 0))

    def delete(self, name: str, **_: object) -> None:
        self._reach().delete(self._table, name)

    def put_command(self, name: str, value: object, expect: int) -> Callable[[], None]:
        return partial(self.put, name, value, expect)

    def delete_command(self, name: str, **_: object) -> Callable[[], None]:
        return partial(self.delete, name)

    def put_status(self, name: str, status: Mapping[str, Any]) -> None:
        self._store.put(self._table, replace(self.get(name), status=status), "status_revision")

    def heartbeat(self, name: str) -> None:
        if (node := self.get(name)).state != "ready":
            self._store.put("nodes", replace(node, state="ready"), None)
        self._store.heartbeats_s[name] = self._store.loop.now_s


class StoreClient:
    """One process's `Client` or `ControlPlane`. The process ends when `is_alive` is cleared."""

    def __init__(self, store: JobStore, link: StoreLink, host: Any = None) -> None:
        self.store = store
        self.link = link
        self.host = host
        self.is_alive = True
        self.controllers: list[StoreController] = []
        self.jobs, self.nodes, self.settings, self.secrets, self.ingress = (
            StoreTable(self, table) for table in TABLES
        )
        self.members = SimpleNamespace(confirm_upgrade=self.upgraded_revision)
        store.clients.append(self)

    def reach(self) -> JobStore:
        if not (self.store.is_up and self.link.is_connected):
            raise Unreachable("the cluster does not respond")
        return self.store

    def view(self, **_: object) -> JobStore:
        return self.reach()

    def get(self, _: str) -> SimpleNamespace:
        return SimpleNamespace(revision=self.reach().revision, body={"cluster_id": "simulated"})

    def restored_revision(self) -> int:
        return self.reach().restored_revision

    def upgraded_revision(self) -> int:
        return 1

    def transaction(self, commands: Iterable[Callable[[], None]], **_: object) -> None:
        for command in commands:
            command()

    def control(self, _: str, reconcile: Any, *, keys: Any, watch: Any = None, **__: object) -> Any:
        self.controllers.append(controller := StoreController(self, reconcile, keys, watch or {}))
        controller.resync()
        return controller

    def reopen_watches(self) -> None:
        for controller in self.controllers:
            if controller.watch:
                controller.resync()


@dataclass
class StoreController:
    """A controller without periodic resyncs, so that a missed wake-up leaves a job unsettled."""

    client: StoreClient
    reconcile: Callable[[str, Context], float | None]
    keys: Callable[[], Iterable[str]]
    watch: Mapping[str, Callable[[Change], Iterable[str]]]
    _due_s: dict[str, float] = field(default_factory=dict)
    _failures: dict[str, int] = field(default_factory=dict)

    def __enter__(self) -> None:
        """Do nothing, because the controller already runs."""

    def __exit__(self, *_: object) -> None:
        """Do nothing, because the controller ends with its process."""

    def enqueue(self, key: str, after_s: float = 0.0) -> None:
        loop = self.client.store.loop
        if (due_s := loop.now_s + after_s) < self._due_s.get(key, math.inf):
            self._due_s[key] = due_s
            latency_s = loop.dice.uniform(0.001, self.client.link.latency_s)
            loop.call_later(after_s + latency_s, partial(self._run, key, due_s), self.client)

    def notify(self, key: str, change: Change) -> None:
        for prefix, select in self.watch.items():
            if key.startswith(prefix):
                self._enqueue_later(0.02, partial(select, change))

    def resync(self) -> None:
        self._enqueue_later(self.client.store.loop.dice.random(), self._iter_keys)

    def _iter_keys(self) -> Iterator[str]:
        try:
            yield from self.keys()
        except Unreachable:
            return  # The watch is reopened with the connection, which causes another resync.

    def _enqueue_later(self, delay_s: float, select: Callable[[], Iterable[str]]) -> None:
        def enqueue_all() -> None:
            for key in sorted(select()):
                self.enqueue(key)

        self.client.store.loop.call_later(delay_s, enqueue_all, self.client)

    def _run(self, key: str, due_s: float) -> None:
        if self._due_s.get(key) != due_s:
            return
        del self._due_s[key]
        failures = self._failures.pop(key, 0)
        try:
            after_s = self.reconcile(key, Context(self.client, None, failures))  # type: ignore[arg-type]
        except HeroctlError:
            self._failures[key] = failures + 1
            after_s = compute_backoff_s(failures + 1)
        if after_s is not None:
            self.enqueue(key, after_s)
