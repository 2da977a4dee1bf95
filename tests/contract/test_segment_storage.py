"""Change segment storage on MinIO, with versioning, object lock and restricted keys."""

from __future__ import annotations

import io
from collections import deque

import pytest

from heroctl_core.backup.destination_doctor import Level, check_segment_storage
from heroctl_core.backup.pruning.prune import delete_within_time_limit
from heroctl_core.backup.storage.base import BackupStorage
from heroctl_core.backup.storage.factory import open_segment_storage, open_storage
from heroctl_core.backup.storage.s3_errors import S3RetryPolicy
from heroctl_core.config.model import Backup, Continuous
from heroctl_core.errors import StorageDenied
from tests.harness.servers.minio_server import Minio
from tests.harness.servers.s3_server import S3Server

pytestmark = pytest.mark.system

FAST_RETRIES = S3RetryPolicy(idle_timeout_s=1.0, waits_s=(0.0, 0.0))
BACKUP = Backup(continuous=Continuous())


def download(storage: BackupStorage, name: str) -> bytes:
    sink = io.BytesIO()
    storage.get(name, sink)
    return sink.getvalue()


def storage_at(server: S3Server) -> BackupStorage:
    return open_segment_storage(server.storage(), FAST_RETRIES)


def test_write_only_key_can_store_segments(
    minio_running: Minio, monkeypatch: pytest.MonkeyPatch
) -> None:
    """An attacker who controls the node cannot delete them."""
    server = minio_running.create_bucket("only-write")
    role = minio_running.create_role(server.bucket, "prod/", ("s3:PutObject",))
    role.set_environment(monkeypatch)
    storage = open_segment_storage(role.storage(server.storage()), FAST_RETRIES)
    for _ in range(2):
        storage.put_bytes("a", b"changes")
    for call in (lambda: [*storage.list()], lambda: storage.delete("a")):
        with pytest.raises(StorageDenied):
            call()
    assert check_segment_storage(storage, BACKUP).level is Level.WARN
    finding = check_segment_storage(storage, BACKUP, is_write_only=True)
    assert finding.level is Level.OK and "nothing else is allowed" in finding.text
    assert download(storage_at(server), "a") == b"changes"


def test_retention_deletes_objects_and_then_their_versions(minio_running: Minio) -> None:
    storage = storage_at(minio_running.create_bucket("changes-kept", versions=True))
    assert check_segment_storage(storage, BACKUP).level is Level.OK
    for name in ("a", "b", "b", "c"):
        storage.put_bytes(name, b"changes")
    assert delete_within_time_limit(storage, deque(["a", "b"])) == 2
    assert [item.name for item in storage.list()] == ["c"]
    versions = [item.name for item in storage.list_versions()]
    assert [name.partition("?")[0] for name in versions] == ["a", "b", "b"]
    delete_within_time_limit(storage, deque(versions))
    assert not [*storage.list_versions()]


def test_object_lock_protects_deleted_segments(minio_running: Minio) -> None:
    """A deletion only hides the segment, and its versions do not appear among the snapshots."""
    server = minio_running.create_bucket("changes-locked", lock_days=1)
    storage = storage_at(server)
    for _ in range(2):  # Simulate a retry after a lost response.
        storage.put_bytes("a", b"changes")
    storage.delete("a")
    assert not [*storage.list()] and not [*open_storage(server.storage()).list_versions()]
    newest = next(item.name for item in storage.list_versions())
    assert download(storage, newest) == b"changes"
    with pytest.raises(StorageDenied, match="locked"):
        delete_within_time_limit(storage, deque([newest]))
