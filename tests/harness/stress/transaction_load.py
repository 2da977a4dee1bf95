"""Run transactions through every kind of caller, and check their combined history.

The clients run here and reach the nodes through proxies. The embedded callers run in their nodes;
see tests/harness/stress/embedded_node.py.
"""

from __future__ import annotations

import asyncio
import random
import threading
from collections import Counter
from collections.abc import Callable, Mapping
from contextlib import closing
from dataclasses import dataclass
from typing import Final, cast

from heroctl_core import AsyncClient, Client

from ..blocking_adapter import BlockingAdapter
from .embedded_node import EMBEDDED
from .faulty_cluster import FaultyCluster
from .serializability import Anomaly, Outcome, find_anomalies
from .transaction_caller import TransactionCaller
from .transaction_journal import JournalWriter, TransactionJournal

CALLER_KINDS: Final = ("Client", "AsyncClient", EMBEDDED)
_REQUIRED_COUNTERS: Final = (Outcome.COMMITTED, Outcome.REJECTED, "gets", "lists", "stale reads")
_COUNTERS: Final = (*Outcome, "gets", "lists", "stale reads")
_CLIENTS_PER_KIND: Final = 2
_SHOWN_ANOMALIES: Final = 10


@dataclass(frozen=True, slots=True)
class TransactionReport:
    """The verdict on a history. `counts` has the operations of each type, by kind of caller."""

    operations: int
    counts: Mapping[str, Counter[str]]
    anomalies: list[Anomaly]

    def format_lines(self) -> list[str]:
        """Format the counts and the verdict for the terminal."""
        lines = []
        for kind in CALLER_KINDS:
            counts = self.counts.get(kind, Counter())
            lines.append(f"{kind}: " + ", ".join(f"{counts[name]} {name}" for name in _COUNTERS))
        verdict = f"no, {len(self.anomalies)} anomalies" if self.anomalies else "yes"
        return [*lines, f"strictly serializable: {verdict} ({self.operations} operations)"]

    def list_violations(self) -> list[str]:
        """Return the first anomalies, and the operations that the history lacks."""
        anomalies = [str(anomaly) for anomaly in self.anomalies[:_SHOWN_ANOMALIES]]
        return [*anomalies, *_describe_missing_operations(self.counts)]


def _describe_missing_operations(counts: Mapping[str, Counter[str]]) -> list[str]:
    """Describe what a kind of caller has never completed. Such a history proves too little."""
    return [
        f"{kind} completed too little: 0 {name}"
        for kind in CALLER_KINDS
        for name in _REQUIRED_COUNTERS
        if not counts.get(kind, Counter())[name]
    ]


class TransactionLoad:
    """Callers that run from start() until stop(), on a cluster with `embedded` nodes."""

    def __init__(self, cluster: FaultyCluster, *, seed: int) -> None:
        self._cluster = cluster
        self._rng = random.Random(seed)
        self._journal = TransactionJournal(cluster.journal_directory)
        self._stopped = threading.Event()
        self._threads = [
            threading.Thread(target=target, daemon=True)
            for target in (self._run_client, self._run_async_client) * _CLIENTS_PER_KIND
        ]

    def start(self) -> None:
        """Create the token and the rows, and start the callers."""
        self._cluster.make_token()
        name = next(iter(self._cluster.nodes))
        self._call_node(name, TransactionCaller.create_rows, "the rows are created")
        self._journal.open_gate()
        for thread in self._threads:
            thread.start()

    def stop(self) -> None:
        """Let the callers start nothing new, and wait for the clients."""
        self._journal.close_gate()
        self._stopped.set()
        for thread in self._threads:
            thread.join()

    def list_stalled_callers(self, since_s: float) -> list[str]:
        """Return the kinds of caller that have committed no transaction begun after `since_s`."""
        self._journal.refresh()
        committed_s = self._journal.committed_s
        stalled = [kind for kind in CALLER_KINDS if committed_s.get(kind, 0.0) <= since_s]
        machines = self._cluster.machines
        if not any(machines[name].is_running for name in self._cluster.embedded_names):
            return [kind for kind in stalled if kind != EMBEDDED]
        return stalled

    def has_all_operations(self) -> bool:
        """Return whether every kind of caller has completed every type of operation."""
        self._journal.refresh()
        return not _describe_missing_operations(self._journal.counts)

    def take_failures(self) -> list[str]:
        """Return the callers' unexpected errors since the last call."""
        self._journal.refresh()
        failures = self._journal.failures
        self._journal.failures = []
        return failures

    def check(self) -> TransactionReport:
        """End the history with a read through every node, and check it. Call this after stop()."""
        self._cluster.wait(self._journal.is_idle, "the embedded callers have finished")
        for name in self._cluster.nodes:
            self._call_node(name, TransactionCaller.list_rows, "the rows are read")
        self._journal.refresh()
        operations = self._journal.operations.values()
        return TransactionReport(len(operations), self._journal.counts, find_anomalies(operations))

    def _call_node(
        self, name: str, call: Callable[[TransactionCaller], object], description: str
    ) -> None:
        """Repeat a call through a node's socket until it returns a truthy value."""
        journal = JournalWriter(self._journal.directory, "operator")
        with closing(journal), self._cluster.nodes[name].client() as client:
            caller = TransactionCaller(client, journal, self._rng)
            self._cluster.wait(lambda: call(caller), f"{description} through {name}")

    def _run_client(self) -> None:
        with self._cluster.connect_through_proxies() as client:
            self._run_caller(client, "Client")

    def _run_async_client(self) -> None:
        cluster = self._cluster
        addresses = cluster.list_proxied_api_addresses()
        client = AsyncClient(addresses, token_file=cluster.token_file, ca_file=cluster.ca_file)
        with asyncio.Runner() as runner, BlockingAdapter(client, runner.get_loop()) as adapter:
            self._run_caller(cast(Client, adapter), "AsyncClient")

    def _run_caller(self, client: Client, kind: str) -> None:
        with closing(JournalWriter(self._journal.directory, kind)) as journal:
            TransactionCaller(client, journal, random.Random(self._rng.random())).run(self._stopped)
