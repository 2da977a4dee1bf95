"""A destination that hangs is given up once, and one that answers slowly is not."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from itertools import count
from pathlib import Path
from queue import SimpleQueue
from types import SimpleNamespace

import pytest

from heroctl_core.backup.inventory.catalog import Location
from heroctl_core.backup.storage import watchdog
from heroctl_core.backup.storage.base import ListedObject, ProgressCallback
from heroctl_core.backup.storage.watchdog import GIVE_UP_AFTER_S, Watchdog, report_activity
from heroctl_core.errors import StorageUnavailable
from heroctl_core.recovery.source.downloads import Reporter
from heroctl_core.recovery.source.repository import BackupRepository
from heroctl_core.recovery.source.request import RecoveryRequest
from tests.harness.in_memory.bucket import Bucket
from tests.harness.in_memory.changing_cluster import KEY, ChangingCluster
from tests.harness.in_memory.memory_storage import MemoryStorage


class StallingStorage(MemoryStorage):
    """A destination whose listing lasts for `seconds` of a clock that only it advances."""

    def __init__(self, seconds: int, *, is_answering: bool = False) -> None:
        super().__init__("far")
        self.requests = 0
        self.now_s = 0
        self._seconds = seconds
        self._is_answering = is_answering
        self._polls = threading.Semaphore(0)

    def read_clock(self) -> float:
        self._polls.release()
        return self.now_s

    def list(self, after: str = "") -> Iterator[ListedObject]:
        self.requests += 1
        for _ in range(self._seconds):
            while self._polls.acquire(blocking=False):
                pass
            for _ in range(2):  # Let the watchdog see this second.
                self._polls.acquire(timeout=1)
            self.now_s += 1
            if self._is_answering:
                report_activity()
        yield ListedObject("object", 0, 0)


def stall(monkeypatch: pytest.MonkeyPatch, seconds: int, **options: bool) -> StallingStorage:
    storage = StallingStorage(seconds, **options)
    monkeypatch.setattr(watchdog, "time", SimpleNamespace(monotonic=storage.read_clock))
    monkeypatch.setattr(watchdog, "_POLL_S", 0.001)
    return storage


@pytest.mark.parametrize(("other", "is_answering"), [("near", True), ("local@a", False)])
def test_destination_that_answers_or_is_the_only_one_is_awaited(
    monkeypatch: pytest.MonkeyPatch, other: str, *, is_answering: bool
) -> None:
    far = stall(monkeypatch, 30, is_answering=is_answering)
    watch = Watchdog()
    assert not list(watch.guard(MemoryStorage(other), 120).list())
    assert len(list(watch.guard(far, 120).list())) == 1


def test_slow_upload_is_awaited_while_it_progresses(monkeypatch: pytest.MonkeyPatch) -> None:
    far = stall(monkeypatch, 5)
    sent = list[int]()

    def put(_name: str, _source: Path, _metadata: object, progress: ProgressCallback) -> None:
        for _ in range(6):
            list(far.list())  # Five silent seconds pass.
            progress(1)

    monkeypatch.setattr(far, "put", put)
    Watchdog.guard_each_request(far, 20).put("object", Path(), {}, sent.append)
    assert sum(sent) == 6


def test_hanging_mount_blocks_a_limited_number_of_threads(monkeypatch: pytest.MonkeyPatch) -> None:
    far = MemoryStorage("far")
    released = threading.Event()
    started = SimpleQueue[threading.Thread]()
    blocked = list[threading.Thread]()

    def hang(_name: str) -> None:
        started.put(threading.current_thread())
        released.wait()

    def give_up(*_: object) -> None:
        if not released.is_set():
            blocked.append(started.get(timeout=60))
            raise StorageUnavailable("far: no response")

    monkeypatch.setattr(far, "delete", hang)
    monkeypatch.setattr(Watchdog, "_check_silence", give_up)
    monkeypatch.setattr(watchdog, "_POLL_S", 0.001)
    guarded = Watchdog.guard_each_request(far)
    try:
        for _ in range(101):
            with pytest.raises(StorageUnavailable):
                guarded.delete("object")
    finally:
        released.set()
    assert len(blocked) == 100
    for thread in blocked:
        thread.join(60)
    guarded.delete("object")


def test_only_destination_is_given_up_after_its_timeout(monkeypatch: pytest.MonkeyPatch) -> None:
    with pytest.raises(StorageUnavailable, match="far: no response within 20 s"):
        list(Watchdog().guard(stall(monkeypatch, 21), 20).list())


@pytest.mark.parametrize(("dest", "limit_s"), [(None, 10), ("all", 10), ("far", 20)])
def test_restore_waits_long_only_for_a_named_destination(
    monkeypatch: pytest.MonkeyPatch, dest: str | None, limit_s: int
) -> None:
    far = stall(monkeypatch, limit_s + 1)
    repository = BackupRepository([Location(far, far, timeout_s=20)], "shop", [KEY])
    with (
        pytest.raises(StorageUnavailable, match=f"no response within {limit_s} s") as raised,
        repository.recover(RecoveryRequest(destination=dest)),
    ):
        pass
    assert ("--dest far" in str(raised.value.hint)) == (dest != "far")


def test_recovery_sends_one_request_to_a_hanging_destination(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    near = Bucket(tmp_path, "near")
    far = StallingStorage(0)
    reporter = Reporter()
    near.store_snapshot(ChangingCluster())
    released = threading.Event()
    clock = count()

    def hang(_after: str = "") -> Iterator[ListedObject]:
        far.requests += 1
        released.wait()
        return iter(())

    monkeypatch.setattr(far, "list", hang)
    monkeypatch.setattr(far, "list_versions", hang)
    check_silence = Watchdog._check_silence
    monkeypatch.setattr(
        Watchdog,
        "_check_silence",
        lambda self, each, _: check_silence(self, each, next(clock) * 4 * (each.name == "far")),
    )
    repository = BackupRepository([Location(far, far), near.location], "shop", [KEY])
    try:
        with repository.recover(RecoveryRequest(allow_older=True), reporter) as state:
            assert state.possible_loss[0].startswith(f"far: no response within {GIVE_UP_AFTER_S:g}")
            assert state.stored_ends is not None and "far" in state.stored_ends.warnings[0]
    finally:
        released.set()
    assert far.requests == 1
    assert reporter.notes[0] == "waiting for destination far ..."


def test_silence_is_not_counted_while_the_operator_is_asked(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    far = stall(monkeypatch, 30)
    with watchdog.pause_watchdogs():
        assert len(list(Watchdog(is_patient=False).guard(far).list())) == 1
