"""A closing node stops reading older generations, so that its last upload gets the CPU."""

from __future__ import annotations

import threading
from collections import deque

from heroctl_core.backup.inventory import catalog
from heroctl_core.backup.pruning.prune import DELETE_THREADS, delete_within_time_limit
from heroctl_core.backup.runs.urgency import Urgency
from heroctl_core.backup.storage.base import PARALLEL_READS
from tests.harness.backups.monitored_leader import MonitoredLeader
from tests.harness.in_memory.memory_storage import MemoryStorage
from tests.harness.polling import DEADLINE_S


def test_checks_run_while_a_node_opens_and_never_begin_once_it_closes():
    urgency = Urgency()
    checks = []
    urgency.extend(DEADLINE_S, is_closing=False)
    assert urgency.is_opening()
    urgency.run_until_closing([lambda: checks.append("opening")])
    urgency.extend(DEADLINE_S, is_closing=True)
    urgency.extend(DEADLINE_S, is_closing=False)
    assert not urgency.is_opening()
    urgency.run_until_closing([lambda: checks.append("closing")])
    assert checks == ["opening"]


def test_closing_drops_the_queued_reads_of_a_survey(tmp_path, monkeypatch):
    leader = MonitoredLeader(tmp_path)
    for generation in range(1, PARALLEL_READS + 3):
        leader.plant(((generation, "a" * 16),), generation)
    urgency = Urgency()
    has_ended = threading.Event()
    call_in_parallel = catalog.call_in_parallel
    started = []

    def read_slowly(_catalog, snapshot):
        started.append(snapshot)
        urgency.extend(DEADLINE_S, is_closing=True)
        has_ended.wait(DEADLINE_S)

    def call_and_report(calls):
        try:
            return call_in_parallel(calls)
        finally:
            has_ended.set()

    monkeypatch.setattr(catalog.Catalog, "_read_manifest", read_slowly)
    monkeypatch.setattr(catalog, "call_in_parallel", call_and_report)
    surveys = []
    urgency.run_until_closing([lambda: surveys.append(leader.surveyor.survey(only="far"))])
    assert has_ended.wait(DEADLINE_S)
    assert surveys == []
    assert len(started) <= PARALLEL_READS


def test_closing_stops_the_deletion_of_segments(monkeypatch):
    urgency = Urgency()
    storage = MemoryStorage("far")
    monkeypatch.setattr(storage, "delete", lambda _: urgency.extend(DEADLINE_S, is_closing=True))
    names = deque(map(str, range(100)))
    urgency.run_until_closing([lambda: delete_within_time_limit(storage, names)])
    assert 100 - DELETE_THREADS <= len(names) < 100


def test_opening_ends_with_its_period():
    urgency = Urgency()
    urgency.extend(0, is_closing=False)
    assert not urgency.is_opening()
