"""The contract of every backup destination (backup/storage/base.py).

To test another adapter, add it to KINDS.
"""

from __future__ import annotations

import io
import os
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from heroctl_core.backup.storage.base import BackupStorage, ListedObject
from heroctl_core.backup.storage.factory import open_segment_storage, open_storage
from heroctl_core.config import model
from heroctl_core.errors import FileFault, ObjectMissing, UsageError
from tests.harness.in_memory.memory_storage import MemoryStorage
from tests.harness.servers.s3_server import S3Server
from tests.harness.servers.storage_servers import S3_SERVERS

METADATA = {"cluster-id": "0123456789ab", "sha256": "ab" * 32}


KINDS = ["memory", "local", "folder below", *S3_SERVERS]


@pytest.fixture(params=KINDS)
def storage(request: pytest.FixtureRequest, tmp_path: Path) -> BackupStorage:
    """Return an empty destination."""
    if request.param == "memory":
        return MemoryStorage()
    if request.param in ("local", "folder below"):
        (tmp_path / "near").mkdir()
        opened = open_storage if request.param == "local" else open_segment_storage
        return opened(model.Storage("local", "near", path=tmp_path / "near"))
    server: S3Server = request.getfixturevalue(request.param)
    return open_storage(server.storage(prefix=f"{tmp_path.name}/"))


@pytest.fixture
def source(tmp_path: Path) -> Path:
    path = tmp_path / "source"
    path.write_bytes(os.urandom(1_500_000))
    return path


def download(storage: BackupStorage, name: str) -> bytes:
    sink = io.BytesIO()
    storage.get(name, sink)
    return sink.getvalue()


def names(storage: BackupStorage) -> list[str]:
    return [listed.name for listed in storage.list()]


def test_object_round_trips_with_progress_reports(storage: BackupStorage, source: Path) -> None:
    sent: list[int] = []
    received: list[int] = []
    sink = io.BytesIO()
    storage.put("a.tar.gz", source, METADATA, sent.append)
    storage.get("a.tar.gz", sink, received.append)
    assert sink.getvalue() == source.read_bytes()
    assert sum(sent) == sum(received) == source.stat().st_size


def test_read_start_returns_only_the_first_bytes(storage: BackupStorage) -> None:
    storage.put_bytes("digits", b"0123456789")
    storage.put_bytes("empty", b"")
    assert storage.read_start("digits", 4) == b"0123"
    assert storage.read_start("digits", 40) == b"0123456789"
    assert storage.read_start("empty", 4) == b""
    with pytest.raises(ObjectMissing):
        storage.read_start("absent", 4)


@pytest.mark.real_clock
def test_head_returns_size_time_and_metadata(storage: BackupStorage, source: Path) -> None:
    storage.put("a.tar.gz", source, METADATA)
    head = storage.head("a.tar.gz")
    assert (head.size_bytes, dict(head.metadata)) == (1_500_000, METADATA)
    assert abs(head.modified_ms - time.time() * 1000) < 60_000
    assert head.locked_until_ms is None


def test_second_put_replaces_content_and_metadata(
    storage: BackupStorage, source: Path, tmp_path: Path
) -> None:
    empty = tmp_path / "empty"
    empty.touch()
    storage.put("a.tar.gz", source, METADATA)
    storage.put("a.tar.gz", empty, {"sha256": "cd" * 32})
    assert download(storage, "a.tar.gz") == b""
    assert dict(storage.head("a.tar.gz").metadata) == {"sha256": "cd" * 32}
    assert names(storage) == ["a.tar.gz"]


def test_put_bytes_stores_small_objects_idempotently(storage: BackupStorage) -> None:
    data = os.urandom(10_000)
    for _ in range(2):
        storage.put_bytes("b.piece", data)
    storage.put_bytes("a.piece", b"")
    assert download(storage, "b.piece") == data
    assert [(listed.name, listed.size_bytes) for listed in storage.list()] == [
        ("a.piece", 0),
        ("b.piece", 10_000),
    ]
    with pytest.raises(UsageError, match="not a valid object name"):
        storage.put_bytes("a/b", data)


@pytest.fixture(params=["local", *S3_SERVERS])
def config(request: pytest.FixtureRequest, tmp_path: Path) -> model.Storage:
    """Return the configuration of an empty destination."""
    if request.param == "local":
        (tmp_path / "near").mkdir()
        return model.Storage("local", "near", path=tmp_path / "near")
    server: S3Server = request.getfixturevalue(request.param)
    return server.storage(prefix=f"{tmp_path.name}/")


def test_segments_and_snapshots_have_separate_namespaces(
    config: model.Storage, source: Path
) -> None:
    snapshots = open_storage(config)
    changes = open_segment_storage(config)
    assert names(changes) == []
    changes.delete("a")  # No segment has been stored yet.
    snapshots.put("a", source, METADATA)
    changes.put_bytes("a", b"changes")
    changes.put_bytes("b", b"changes")
    assert names(snapshots) == ["a"] and names(changes) == ["a", "b"]
    assert list(snapshots.list_versions()) == []
    snapshots.delete("a")
    assert names(snapshots) == [] and download(changes, "a") == b"changes"


def test_listing_is_sorted_bytewise_and_has_sizes(storage: BackupStorage, source: Path) -> None:
    assert list(storage.list()) == []
    for name in ("b.tar.gz", "a é+&%?.txt", "Z", "a"):
        storage.put(name, source, METADATA)
    assert names(storage) == ["Z", "a", "a é+&%?.txt", "b.tar.gz"]
    assert [listed.name for listed in storage.list("Z")] == ["a", "a é+&%?.txt", "b.tar.gz"]
    assert [listed.name for listed in storage.list("a~")] == ["b.tar.gz"]
    listed = next(iter(storage.list()))
    head = storage.head("Z")
    assert listed == ListedObject("Z", 1_500_000, listed.modified_ms)
    # S3 reports whole seconds for HEAD, and a server may record the two times slightly apart.
    assert abs(listed.modified_ms // 1000 - head.modified_ms // 1000) <= 1
    assert download(storage, "a é+&%?.txt") == source.read_bytes()


def test_missing_object_fails_reads_but_not_deletes(storage: BackupStorage, source: Path) -> None:
    with pytest.raises(ObjectMissing, match=r"a\.tar\.gz"):
        storage.head("a.tar.gz")
    with pytest.raises(ObjectMissing, match=r"a\.tar\.gz"):
        storage.get("a.tar.gz", io.BytesIO())
    storage.put("a.tar.gz", source, METADATA)
    storage.delete("a.tar.gz")
    storage.delete("a.tar.gz")
    assert names(storage) == []


@pytest.mark.parametrize("name", ["", ".", "..", "a/b", "/a", "a\nb", "x" * 201, "a.partial"])
def test_unsafe_object_name_is_rejected(storage: BackupStorage, source: Path, name: str) -> None:
    for call in (storage.head, storage.delete, lambda name: storage.get(name, io.BytesIO())):
        with pytest.raises(UsageError, match="not a valid object name"):
            call(name)
    with pytest.raises(UsageError, match="not a valid object name"):
        storage.put(name, source, METADATA)


def test_unreadable_source_keeps_the_existing_object(storage: BackupStorage, source: Path) -> None:
    storage.put("a.tar.gz", source, METADATA)
    with pytest.raises(FileFault, match="nowhere"):
        storage.put("a.tar.gz", source.with_name("nowhere"), {})
    assert download(storage, "a.tar.gz") == source.read_bytes()
    assert dict(storage.head("a.tar.gz").metadata) == METADATA


def test_progress_callback_can_abort_a_transfer(storage: BackupStorage, source: Path) -> None:
    """A node that shuts down must not wait for an upload."""

    def stop(_bytes: int) -> None:
        raise KeyboardInterrupt

    storage.put("a.tar.gz", source, METADATA)
    with pytest.raises(KeyboardInterrupt):
        storage.put("a.tar.gz", source, METADATA, stop)
    with pytest.raises(KeyboardInterrupt):
        storage.get("a.tar.gz", io.BytesIO(), stop)
    assert download(storage, "a.tar.gz") == source.read_bytes()


def test_destination_is_thread_safe(storage: BackupStorage, source: Path) -> None:
    wanted = [f"{number:02}.tar.gz" for number in range(16)]
    with ThreadPoolExecutor(8) as pool:
        list(pool.map(lambda name: storage.put(name, source, {"name": name}), wanted))
        contents = list(pool.map(lambda name: download(storage, name), wanted))
    assert names(storage) == wanted
    assert contents == [source.read_bytes()] * len(wanted)
    assert [storage.head(name).metadata["name"] for name in wanted] == wanted


def test_has_versions_matches_the_kind_of_destination(
    storage: BackupStorage, request: pytest.FixtureRequest
) -> None:
    """A bucket with object lock has versions, and for a local directory it is unknown."""
    expected = {"local": None, "folder below": None, "ceph": True}
    assert storage.has_versions() is expected.get(request.node.callspec.params["storage"], False)
