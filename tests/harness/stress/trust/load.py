"""Run the loads for ages, watches and tokens together, and pass their records to the checks."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import ExitStack
from typing import Final

from ..faulty_cluster import FaultyCluster
from ..transaction_caller import UNAVAILABLE_ERRORS
from .age_check import check_ages
from .age_journal import load_samples
from .age_load import start_age_load
from .feed import Feed
from .token_check import check_tokens
from .token_load import TokenLoad
from .verdict import Verdict
from .watch_check import check_watches
from .watch_load import WatchLoad
from .workers import Workers

_FEED_PAUSE_S: Final = 0.08


class TrustLoad:
    """Threads that run from start() until stop(), on a cluster with TLS and embedded nodes.

    Create it before the nodes start, so that the embedded ones sample their caches.
    """

    def __init__(
        self, cluster: FaultyCluster, record_failure: Callable[[str], None], *, seed: int
    ) -> None:
        cluster.ages_directory.mkdir()
        self._cluster = cluster
        self._record_failure = record_failure
        self._workers = Workers(record_failure)
        self._resources = ExitStack()
        self._feed = Feed(self._resources.enter_context(cluster.connect()))
        self._watches = WatchLoad(cluster, self._feed, self._workers, seed=seed)
        operator = self._resources.enter_context(cluster.connect())
        self._tokens = TokenLoad(cluster, operator, self._workers)

    def start(self) -> None:
        """Start all threads."""
        self._cluster.make_token()
        self._feed.write_next()
        self._workers.repeat(self._feed.write_next, _FEED_PAUSE_S)
        self._tokens.start()
        self._watches.start()
        start_age_load(self._cluster, self._workers, self._resources)

    def stop(self) -> None:
        """Wait for the calls in flight, and close the clients."""
        self._workers.stopped.set()
        self._watches.close_watches()
        self._workers.stop()
        self._resources.close()

    def check(self, began_s: float) -> list[Verdict]:
        """Check the records after stop(). The times in the messages count from `began_s`."""
        try:
            stored_keys = self._tokens.fetch_stored_keys()
        except UNAVAILABLE_ERRORS as error:
            self._record_failure(f"tokens: the stored writes were not checked: {error.message}")
            stored_keys = set()
        samples = load_samples(self._cluster.ages_directory)
        return [
            check_ages(samples, self._feed.acknowledged_s, began_s),
            check_watches(self._watches.records, self._watches.interruptions, samples, began_s),
            check_tokens(self._tokens.writes, stored_keys, began_s),
        ]
