"""Read the feed through the caches of clients, and with stale reads on each node."""

from __future__ import annotations

import math
import time
from collections.abc import Callable
from contextlib import ExitStack, closing
from functools import partial
from pathlib import Path
from typing import Final

from heroctl_core import Client

from ..faulty_cluster import FaultyCluster
from .age_check import AgeSample, ReadKind
from .age_journal import record_sample
from .cache_reader import SAMPLE_PAUSE_S, CacheReader
from .feed import PREFIX, find_first_missing
from .workers import Workers

_CLIENTS_WITH_ALL_ADDRESSES: Final = 3


def start_age_load(cluster: FaultyCluster, workers: Workers, resources: ExitStack) -> None:
    """Start the readers. They record their samples in the cluster's `ages_directory`."""
    directory = cluster.ages_directory

    def create_cache_reader(client: Client, kind: ReadKind, name: str) -> CacheReader:
        resources.enter_context(client)
        return resources.enter_context(closing(CacheReader(client, kind, name, directory)))

    def call_if_member(name: str, step: Callable[[], None]) -> None:
        if name in cluster.nodes:
            step()

    for number in range(_CLIENTS_WITH_ALL_ADDRESSES):
        client = cluster.connect_through_proxies()
        reader = create_cache_reader(client, ReadKind.ALL_ADDRESSES, f"client {number}")
        workers.repeat(reader.sample, SAMPLE_PAUSE_S)
    for name in cluster.machines:
        client = cluster.connect_through_proxies(name)
        reader = create_cache_reader(client, ReadKind.ONE_ADDRESS, name)
        client = resources.enter_context(cluster.connect_through_proxies(name, fail_fast=True))
        for step in (reader.sample, partial(_sample_stale_read, client, name, directory)):
            workers.repeat(partial(call_if_member, name, step), SAMPLE_PAUSE_S)


def _sample_stale_read(client: Client, node: str, directory: Path) -> None:
    started_s = time.monotonic()
    response = client.get("/v1/settings", {"prefix": PREFIX, "consistency": "stale"})
    age_s = math.inf if response.age_s is None else response.age_s
    missing = find_first_missing(row["value"] for row in response.body["items"])
    sample = AgeSample(ReadKind.STALE, node, started_s, age_s, missing, time.monotonic())
    record_sample(directory, sample)
