"""Where continuous backup stores changes: at a MinIO whose buckets keep or lock all, and whose keys
may do little."""

from __future__ import annotations

import io
from collections import deque

import pytest

from heroctl_core.backup.destination_doctor import Level, check_segment_storage
from heroctl_core.backup.segment_retention import delete_within_time_limit
from heroctl_core.backup.storage.base import BackupStorage
from heroctl_core.backup.storage.factory import open_segment_storage, open_storage
from heroctl_core.backup.storage.s3_errors import S3RetryPolicy
from heroctl_core.config.model import Backup, Continuous
from heroctl_core.errors import StorageDenied
from tests.harness.minio_server import Minio
from tests.harness.s3_server import S3Server

pytestmark = pytest.mark.system

AT_ONCE = S3RetryPolicy(idle_timeout_s=1.0, waits_s=(0.0, 0.0))
BACKUP = Backup(continuous=Continuous())


def fetched(storage: BackupStorage, name: str) -> bytes:
    sink = io.BytesIO()
    storage.get(name, sink)
    return sink.getvalue()


def storage_at(server: S3Server) -> BackupStorage:
    return open_segment_storage(server.storage(), AT_ONCE)


def test_a_key_that_may_only_write_sends_changes(
    minio_running: Minio, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A thief of the node deletes nothing, and the doctor says what the bucket has to do."""
    server = minio_running.create_bucket("only-write")
    role = minio_running.create_role(server.bucket, "prod/", ("s3:PutObject",))
    role.set_environment(monkeypatch)
    storage = open_segment_storage(role.storage(server.storage()), AT_ONCE)
    for _ in range(2):
        storage.put_bytes("a", b"changes")
    for call in (lambda: [*storage.list()], lambda: storage.delete("a")):
        with pytest.raises(StorageDenied):
            call()
    found = check_segment_storage(storage, BACKUP)
    assert found.level is Level.OK and "nothing else is allowed" in found.text
    assert fetched(storage_at(server), "a") == b"changes"


def test_a_bucket_that_keeps_versions_frees_them_when_it_is_told(minio_running: Minio) -> None:
    """What retention deletes is hidden, and then gone for good; the doctor leaves nothing."""
    storage = storage_at(minio_running.create_bucket("changes-kept", versions=True))
    assert check_segment_storage(storage, BACKUP).level is Level.OK
    for name in ("a", "b", "b", "c"):
        storage.put_bytes(name, b"changes")
    assert delete_within_time_limit(storage, deque(["a", "b"])) == 2
    assert [each.name for each in storage.list()] == ["c"]
    versions = [each.name for each in storage.list_versions()]
    assert [name.partition("?")[0] for name in versions] == ["a", "b", "b"]
    delete_within_time_limit(storage, deque(versions))
    assert not [*storage.list_versions()]


def test_a_bucket_that_is_written_once_keeps_each_piece(minio_running: Minio) -> None:
    """A deletion hides it, and cannot end it before its lock does; the snapshots' folder shows
    neither."""
    server = minio_running.create_bucket("changes-locked", lock_days=1)
    storage = storage_at(server)
    for _ in range(2):  # as after an answer that was lost
        storage.put_bytes("a", b"changes")
    storage.delete("a")
    assert not [*storage.list()] and not [*open_storage(server.storage()).list_versions()]
    newest = next(each.name for each in storage.list_versions())
    assert fetched(storage, newest) == b"changes"
    with pytest.raises(StorageDenied, match="locked"):
        delete_within_time_limit(storage, deque([newest]))
