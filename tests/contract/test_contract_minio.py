"""Destinations at a real MinIO: what its buckets and keys do that others do not."""

from __future__ import annotations

import io
import json
import os
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from heroctl_core.backup.destination_doctor import check_destination
from heroctl_core.backup.storage.s3 import S3Storage
from heroctl_core.backup.storage.s3_client import S3Client
from heroctl_core.backup.storage.s3_errors import S3RetryPolicy
from heroctl_core.backup.storage.s3_upload import PART_BYTES
from heroctl_core.base.clock import SystemClock
from heroctl_core.config.s3_providers import build_lifecycle_rule
from heroctl_core.errors import ObjectMissing, StorageDenied, StorageUnavailable
from tests.harness.minio_server import Minio, run_minio
from tests.harness.s3_server import S3Server

pytestmark = pytest.mark.system

AT_ONCE = S3RetryPolicy(idle_timeout_s=5.0, waits_s=(0.0, 0.0))
OWN_OBJECTS = ("s3:GetObject", "s3:PutObject", "s3:DeleteObject")


@pytest.fixture
def source(tmp_path: Path) -> Path:
    path = tmp_path / "source"
    path.write_bytes(os.urandom(1000))
    return path


@pytest.mark.parametrize("prefix", ["/x/", "//x/", "/", "x", "x/y/", "/x"])
def test_what_is_stored_is_listed_whatever_the_prefix(
    minio: S3Server, source: Path, tmp_path: Path, prefix: str
) -> None:
    """MinIO takes `/x/a` for `x/a` in every call but a list."""
    storage = S3Storage(minio.storage(prefix=prefix.replace("x", tmp_path.name)), AT_ONCE)
    storage.put("a", source, {})
    assert [listed.name for listed in storage.list()] == ["a"]
    storage.delete("a")
    assert not list(storage.list())


def test_a_key_for_its_own_prefix_tells_what_is_missing(
    minio_running: Minio, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A copy that is gone can be taken off the record; that needs no right to the whole bucket."""
    server = minio_running.server
    role = minio_running.create_role(server.bucket, "own/", (*OWN_OBJECTS, "s3:ListBucket"))
    role.set_environment(monkeypatch)
    storage = S3Storage(role.storage(server.storage(prefix="own/")), AT_ONCE)
    with pytest.raises(ObjectMissing):
        storage.head("gone")
    assert not list(storage.list())
    beside = S3Storage(role.storage(server.storage(prefix="other/")), AT_ONCE)
    with pytest.raises(StorageDenied):
        list(beside.list())


def test_a_quota_is_a_full_destination(minio_running: Minio, source: Path) -> None:
    """Whoever reads it makes room, and does not look for a missing right."""
    server = minio_running.create_bucket("small")
    minio_running.set_quota("small", 500)
    with pytest.raises(StorageUnavailable, match="the destination is full"):
        S3Storage(server.storage(), AT_ONCE).put("a", source, {})


SEES_LOCKS = ("s3:GetObjectRetention", "s3:GetObjectLegalHold")


@pytest.mark.parametrize(
    ("rights", "sees"),
    [((), None), (("s3:GetBucketObjectLockConfiguration",), False), (SEES_LOCKS, True)],
)
def test_a_key_that_does_not_see_locks_is_told_so(
    minio_running: Minio,
    monkeypatch: pytest.MonkeyPatch,
    rights: tuple[str, ...],
    sees: bool | None,
) -> None:
    """Retention would hide what is locked, and nobody would find it."""
    bucket = f"locked-{str(sees).lower()}"
    server = minio_running.create_bucket(bucket, lock_days=1)
    role = minio_running.create_role(bucket, "prod/", (*OWN_OBJECTS, "s3:ListBucket", *rights))
    role.set_environment(monkeypatch)
    storage = S3Storage(role.storage(server.storage()), AT_ONCE)
    found = check_destination(storage, [], SystemClock())
    warned = [finding.action for finding in found if finding.level == "warn"]
    if sees:
        assert not warned and "objects are locked; the probe object is locked until" in str(found)
    else:
        [action] = warned
        assert all(right in action for right in SEES_LOCKS)
        assert ("s3:GetBucketObjectLockConfiguration" in action) is (sees is None)


def test_former_versions_come_back_and_go_for_good(
    minio_running: Minio, source: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """What was deleted or overwritten is there, under the name of its version; on all pages."""
    call = S3Client.call

    def paged(self: S3Client, operation: str, **parameters: object) -> dict[str, Any]:
        more = {"MaxKeys": 1} if operation == "list_object_versions" else {}
        return call(self, operation, **parameters, **more)

    monkeypatch.setattr(S3Client, "call", paged)
    storage = S3Storage(minio_running.create_bucket("versions", versions=True).storage(), AT_ONCE)
    first = source.read_bytes()
    storage.put("a", source, {"sha256": "1"})
    source.write_bytes(b"forged")
    storage.put("a", source, {})
    storage.put("b", source, {})
    storage.delete("b")
    assert [listed.name for listed in storage.list()] == ["a"]
    assert storage.head("a").version and storage.has_versions()
    a, b = (listed.name for listed in storage.list_versions())
    assert a.startswith("a?versionId=") and b.startswith("b?versionId=")
    sink = io.BytesIO()
    storage.get(a, sink)
    assert sink.getvalue() == first and storage.head(a).metadata["sha256"] == "1"
    storage.delete(a)
    assert [listed.name for listed in storage.list_versions()] == [b]
    with pytest.raises(ObjectMissing):
        storage.head(a)


def test_the_doctor_leaves_no_version(minio_running: Minio) -> None:
    """Each look would cost a MiB for ever."""
    storage = S3Storage(minio_running.create_bucket("looked", versions=True).storage(), AT_ONCE)
    found = check_destination(storage, [], SystemClock())
    assert all(finding.level == "ok" for finding in found)
    assert not list(storage.list_versions())


def test_the_rule_that_we_advise_is_one(minio_running: Minio) -> None:
    """A bucket takes it as it stands in the doctor's words."""
    server = minio_running.create_bucket("rule", versions=True)
    rule = json.loads(build_lifecycle_rule("prod/", 30))
    client = minio_running.client()
    client.put_bucket_lifecycle_configuration(Bucket=server.bucket, LifecycleConfiguration=rule)
    [kept] = client.get_bucket_lifecycle_configuration(Bucket=server.bucket)["Rules"]
    assert kept["NoncurrentVersionExpiration"] == {"NoncurrentDays": 30}


def test_an_upload_goes_on_after_the_store_was_killed(tmp_path: Path) -> None:
    """In the middle of a large file, and its parts are there after the restart."""
    large, sent = tmp_path / "large", list[int]()
    large.write_bytes(os.urandom(4 * PART_BYTES))
    (tmp_path / "minio").mkdir()
    with run_minio(tmp_path / "minio") as running:
        storage = S3Storage(replace(running.server.storage(), connections=1), AT_ONCE)

        def kill(size_bytes: int) -> None:
            sent.append(size_bytes)
            if sum(sent) > 2.5 * PART_BYTES:
                running.kill()

        with pytest.raises(StorageUnavailable):
            storage.put("large", large, {}, kill)
        running.start()
        told, sink = list[int](), io.BytesIO()
        storage.put("large", large, {}, told.append)
        storage.get("large", sink)
        assert sink.getvalue() == large.read_bytes()
        assert told[:2] == [PART_BYTES, PART_BYTES]  # they were there, and are told at once
