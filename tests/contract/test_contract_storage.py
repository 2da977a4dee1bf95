"""What every destination promises (backup/storage/base.py). An adapter joins with its own name in
KINDS."""

from __future__ import annotations

import io
import os
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from s3_servers import S3_SERVERS

from heroctl_core.backup.storage.base import BackupStorage, ListedObject
from heroctl_core.backup.storage.factory import open_segment_storage, open_storage
from heroctl_core.config import model
from heroctl_core.errors import FileFault, ObjectMissing, UsageError
from tests.harness.memory_storage import MemoryStorage
from tests.harness.s3_server import S3Server

METADATA = {"cluster-id": "0123456789ab", "sha256": "ab" * 32}


KINDS = ["memory", "local", "folder below", *S3_SERVERS]


@pytest.fixture(params=KINDS)
def storage(request: pytest.FixtureRequest, tmp_path: Path) -> BackupStorage:
    """An empty destination."""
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


def fetched(storage: BackupStorage, name: str) -> bytes:
    sink = io.BytesIO()
    storage.get(name, sink)
    return sink.getvalue()


def names(storage: BackupStorage) -> list[str]:
    return [listed.name for listed in storage.list()]


def test_what_was_put_comes_back(storage: BackupStorage, source: Path) -> None:
    """The same bytes, and whoever watches is told of each of them, in both directions."""
    sent: list[int] = []
    got: list[int] = []
    sink = io.BytesIO()
    storage.put("a.tar.gz", source, METADATA, sent.append)
    storage.get("a.tar.gz", sink, got.append)
    assert sink.getvalue() == source.read_bytes()
    assert sum(sent) == sum(got) == source.stat().st_size


def test_read_start_returns_only_the_first_bytes(storage: BackupStorage) -> None:
    storage.put_bytes("digits", b"0123456789")
    storage.put_bytes("empty", b"")
    assert storage.read_start("digits", 4) == b"0123"
    assert storage.read_start("digits", 40) == b"0123456789"
    assert storage.read_start("empty", 4) == b""
    with pytest.raises(ObjectMissing):
        storage.read_start("absent", 4)


def test_the_head_says_size_time_and_metadata(storage: BackupStorage, source: Path) -> None:
    """An object tells what was stored beside it, without being fetched."""
    storage.put("a.tar.gz", source, METADATA)
    head = storage.head("a.tar.gz")
    assert (head.size_bytes, dict(head.metadata)) == (1_500_000, METADATA)
    assert abs(head.modified_ms - time.time() * 1000) < 60_000
    assert head.locked_until_ms is None


def test_a_second_put_replaces_the_first(
    storage: BackupStorage, source: Path, tmp_path: Path
) -> None:
    """Bytes and metadata are those of the last put; an empty object is one too."""
    empty = tmp_path / "empty"
    empty.touch()
    storage.put("a.tar.gz", source, METADATA)
    storage.put("a.tar.gz", empty, {"sha256": "cd" * 32})
    assert fetched(storage, "a.tar.gz") == b""
    assert dict(storage.head("a.tar.gz").metadata) == {"sha256": "cd" * 32}
    assert names(storage) == ["a.tar.gz"]


def test_small_objects_are_stored_at_once(storage: BackupStorage) -> None:
    """Whole, under their name, also when the same bytes come a second time."""
    data = os.urandom(10_000)
    for _ in range(2):
        storage.put_bytes("b.piece", data)
    storage.put_bytes("a.piece", b"")
    assert fetched(storage, "b.piece") == data
    assert [(listed.name, listed.size_bytes) for listed in storage.list()] == [
        ("a.piece", 0),
        ("b.piece", 10_000),
    ]
    with pytest.raises(UsageError, match="not a valid object name"):
        storage.put_bytes("a/b", data)


@pytest.fixture(params=["local", *S3_SERVERS])
def config(request: pytest.FixtureRequest, tmp_path: Path) -> model.Storage:
    """An empty destination as server.yaml names it."""
    if request.param == "local":
        (tmp_path / "near").mkdir()
        return model.Storage("local", "near", path=tmp_path / "near")
    server: S3Server = request.getfixturevalue(request.param)
    return server.storage(prefix=f"{tmp_path.name}/")


def test_changes_lie_where_no_listing_of_snapshots_looks(
    config: model.Storage, source: Path
) -> None:
    """Both are at one destination, and neither list shows or deletes what is the other's."""
    snapshots, changes = open_storage(config), open_segment_storage(config)
    assert names(changes) == []
    changes.delete("a")  # as if nobody had ever stored any
    snapshots.put("a", source, METADATA)
    changes.put_bytes("a", b"changes")
    changes.put_bytes("b", b"changes")
    assert names(snapshots) == ["a"] and names(changes) == ["a", "b"]
    assert list(snapshots.list_versions()) == []
    snapshots.delete("a")
    assert names(snapshots) == [] and fetched(changes, "a") == b"changes"


def test_a_listing_is_sorted_and_says_sizes(storage: BackupStorage, source: Path) -> None:
    """By the bytes of the names, so capital letters come first."""
    assert list(storage.list()) == []
    for name in ("b.tar.gz", "a é+&%?.txt", "Z", "a"):
        storage.put(name, source, METADATA)
    assert names(storage) == ["Z", "a", "a é+&%?.txt", "b.tar.gz"]
    assert [listed.name for listed in storage.list("Z")] == ["a", "a é+&%?.txt", "b.tar.gz"]
    assert [listed.name for listed in storage.list("a~")] == ["b.tar.gz"]
    listed = next(iter(storage.list()))
    head = storage.head("Z")
    assert listed == ListedObject("Z", 1_500_000, listed.modified_ms)
    # S3 tells seconds in a head, and a server may take the two times a moment apart.
    assert abs(listed.modified_ms // 1000 - head.modified_ms // 1000) <= 1
    assert fetched(storage, "a é+&%?.txt") == source.read_bytes()


def test_what_is_not_there_is_missing(storage: BackupStorage, source: Path) -> None:
    """Reading says so; deleting is content, also the second time."""
    with pytest.raises(ObjectMissing, match=r"a\.tar\.gz"):
        storage.head("a.tar.gz")
    with pytest.raises(ObjectMissing, match=r"a\.tar\.gz"):
        storage.get("a.tar.gz", io.BytesIO())
    storage.put("a.tar.gz", source, METADATA)
    storage.delete("a.tar.gz")
    storage.delete("a.tar.gz")
    assert names(storage) == []


@pytest.mark.parametrize("name", ["", ".", "..", "a/b", "/a", "a\nb", "x" * 201, "a.partial"])
def test_a_name_that_could_leave_the_destination_is_refused(
    storage: BackupStorage, source: Path, name: str
) -> None:
    """Each call refuses it, before anybody is asked."""
    for call in (storage.head, storage.delete, lambda name: storage.get(name, io.BytesIO())):
        with pytest.raises(UsageError, match="not a valid object name"):
            call(name)
    with pytest.raises(UsageError, match="not a valid object name"):
        storage.put(name, source, METADATA)


def test_a_source_that_cannot_be_read_changes_nothing(storage: BackupStorage, source: Path) -> None:
    """It is no fault of the destination, and what was there stays."""
    storage.put("a.tar.gz", source, METADATA)
    with pytest.raises(FileFault, match="nowhere"):
        storage.put("a.tar.gz", source.with_name("nowhere"), {})
    assert fetched(storage, "a.tar.gz") == source.read_bytes()
    assert dict(storage.head("a.tar.gz").metadata) == METADATA


def test_who_watches_can_end_a_transfer(storage: BackupStorage, source: Path) -> None:
    """A node that stops does not wait for an upload; what was there stays."""

    def stop(_bytes: int) -> None:
        raise KeyboardInterrupt

    storage.put("a.tar.gz", source, METADATA)
    with pytest.raises(KeyboardInterrupt):
        storage.put("a.tar.gz", source, METADATA, stop)
    with pytest.raises(KeyboardInterrupt):
        storage.get("a.tar.gz", io.BytesIO(), stop)
    assert fetched(storage, "a.tar.gz") == source.read_bytes()


def test_many_threads_may_use_one_destination(storage: BackupStorage, source: Path) -> None:
    """Eight writers at a time, each of whose objects is whole."""
    wanted = [f"{number:02}.tar.gz" for number in range(16)]
    with ThreadPoolExecutor(8) as pool:
        list(pool.map(lambda name: storage.put(name, source, {"name": name}), wanted))
        found = list(pool.map(lambda name: fetched(storage, name), wanted))
    assert names(storage) == wanted
    assert found == [source.read_bytes()] * len(wanted)
    assert [storage.head(name).metadata["name"] for name in wanted] == wanted


def test_whether_old_versions_are_kept(
    storage: BackupStorage, request: pytest.FixtureRequest
) -> None:
    """A bucket with object lock does, a folder cannot know. Asking never fails."""
    known = {"local": None, "folder below": None, "ceph": True}
    assert storage.has_versions() is known.get(request.node.callspec.params["storage"], False)
