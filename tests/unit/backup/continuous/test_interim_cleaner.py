"""Only covered interim segments are deleted, and a failed deletion is tried again."""

from __future__ import annotations

import threading
from collections.abc import Iterator

import pytest

from heroctl_core.backup.continuous import interim_cleaner
from heroctl_core.backup.continuous.interim_cleaner import InterimCleaner
from heroctl_core.backup.continuous.progress import SpooledSegment
from heroctl_core.errors import StorageDenied, StorageUnavailable
from tests.harness.in_memory.memory_storage import MemoryStorage
from tests.harness.polling import wait


def build_segment(after: int, revision: int) -> SpooledSegment:
    return SpooledSegment(f"{after}-{revision}.piece", after, revision, 0, 0, 1)


def list_names(storage: MemoryStorage) -> set[str]:
    return {listed.name for listed in storage.list()}


@pytest.fixture
def storage() -> MemoryStorage:
    return MemoryStorage("far")


@pytest.fixture
def cleaner(storage: MemoryStorage, monkeypatch: pytest.MonkeyPatch) -> Iterator[InterimCleaner]:
    """Yield a running cleaner that knows the stored segments from revision 1 to 5."""
    monkeypatch.setattr(interim_cleaner, "_DELAY_S", 0.0)
    monkeypatch.setattr(interim_cleaner, "_RETRY_S", 0.01)
    running = InterimCleaner(storage)
    for after in range(1, 5):
        segment = build_segment(after, after + 1)
        running.add(segment)
        storage.put_bytes(segment.name, b"x")
    thread = threading.Thread(target=running.run)
    thread.start()
    yield running
    running.stop()
    thread.join()


def test_earlier_and_later_segments_stay(storage: MemoryStorage, cleaner: InterimCleaner) -> None:
    cleaner.delete_covered(build_segment(2, 4))
    wait(lambda: list_names(storage) == {"1-2.piece", "4-5.piece"})


def test_failed_deletion_is_retried(
    storage: MemoryStorage, cleaner: InterimCleaner, monkeypatch: pytest.MonkeyPatch
) -> None:
    failures = [StorageUnavailable("far: no response")] * 3
    delete = storage.delete

    def fail_at_first(name: str) -> None:
        if failures:
            raise failures.pop()
        delete(name)

    monkeypatch.setattr(storage, "delete", fail_at_first)
    cleaner.delete_covered(build_segment(1, 5))
    wait(lambda: not list_names(storage))
    assert cleaner.abandoned_count == 0


def test_denied_deletions_are_counted_and_given_up(
    storage: MemoryStorage, cleaner: InterimCleaner
) -> None:
    storage.failures["delete"] = StorageDenied("far: access denied")
    cleaner.delete_covered(build_segment(1, 5))
    wait(lambda: cleaner.abandoned_count == 4)
