"""S3 storage on a real MinIO: prefixes, policies, quotas, locks and versions."""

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
from tests.harness.servers.minio_server import Minio, run_minio
from tests.harness.servers.s3_server import S3Server

pytestmark = pytest.mark.system

FAST_RETRIES = S3RetryPolicy(idle_timeout_s=5.0, waits_s=(0.0, 0.0))
OWN_OBJECTS = ("s3:GetObject", "s3:PutObject", "s3:DeleteObject")


@pytest.fixture
def source(tmp_path: Path) -> Path:
    path = tmp_path / "source"
    path.write_bytes(os.urandom(1000))
    return path


@pytest.mark.parametrize("prefix", ["/x/", "//x/", "/", "x", "x/y/", "/x"])
def test_objects_are_listed_for_any_form_of_prefix(
    minio: S3Server, source: Path, tmp_path: Path, prefix: str
) -> None:
    """MinIO treats `/x/a` as `x/a` in every call except a listing."""
    storage = S3Storage(minio.storage(prefix=prefix.replace("x", tmp_path.name)), FAST_RETRIES)
    storage.put("a", source, {})
    assert [listed.name for listed in storage.list()] == ["a"]
    storage.delete("a")
    assert not list(storage.list())


def test_prefix_scoped_key_detects_missing_objects(
    minio_running: Minio, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Detecting a lost copy must not require permissions for the whole bucket."""
    server = minio_running.server
    role = minio_running.create_role(server.bucket, "own/", (*OWN_OBJECTS, "s3:ListBucket"))
    role.set_environment(monkeypatch)
    storage = S3Storage(role.storage(server.storage(prefix="own/")), FAST_RETRIES)
    with pytest.raises(ObjectMissing):
        storage.head("gone")
    assert not list(storage.list())
    other_prefix = S3Storage(role.storage(server.storage(prefix="other/")), FAST_RETRIES)
    with pytest.raises(StorageDenied):
        list(other_prefix.list())


def test_exceeded_quota_is_reported_as_a_full_destination(
    minio_running: Minio, source: Path
) -> None:
    server = minio_running.create_bucket("small")
    minio_running.set_quota("small", 500)
    with pytest.raises(StorageUnavailable, match="the destination is full"):
        S3Storage(server.storage(), FAST_RETRIES).put("a", source, {})


LOCK_PERMISSIONS = ("s3:GetObjectRetention", "s3:GetObjectLegalHold")


@pytest.mark.parametrize(
    ("permissions", "sees"),
    [((), None), (("s3:GetBucketObjectLockConfiguration",), False), (LOCK_PERMISSIONS, True)],
)
def test_doctor_warns_if_the_key_cannot_read_object_locks(
    minio_running: Minio,
    monkeypatch: pytest.MonkeyPatch,
    permissions: tuple[str, ...],
    sees: bool | None,
) -> None:
    """Retention would otherwise hide locked objects without anyone noticing."""
    bucket = f"locked-{str(sees).lower()}"
    server = minio_running.create_bucket(bucket, lock_days=1)
    role = minio_running.create_role(bucket, "prod/", (*OWN_OBJECTS, "s3:ListBucket", *permissions))
    role.set_environment(monkeypatch)
    storage = S3Storage(role.storage(server.storage()), FAST_RETRIES)
    findings = check_destination(storage, [], SystemClock())
    warned = [finding.action for finding in findings if finding.level == "warn"]
    if sees:
        assert not warned and "objects are locked; the probe object is locked until" in str(
            findings
        )
    else:
        [action] = warned
        assert all(permission in action for permission in LOCK_PERMISSIONS)
        assert ("s3:GetBucketObjectLockConfiguration" in action) is (sees is None)


def test_old_versions_are_listed_read_and_deleted(
    minio_running: Minio, source: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    call = S3Client.call

    def call_with_small_pages(
        self: S3Client, operation: str, **parameters: object
    ) -> dict[str, Any]:
        more = {"MaxKeys": 1} if operation == "list_object_versions" else {}
        return call(self, operation, **parameters, **more)

    monkeypatch.setattr(S3Client, "call", call_with_small_pages)
    storage = S3Storage(
        minio_running.create_bucket("versions", versions=True).storage(), FAST_RETRIES
    )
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


def test_doctor_leaves_no_object_version(minio_running: Minio) -> None:
    """Each check would otherwise leave 1 MiB behind permanently."""
    storage = S3Storage(
        minio_running.create_bucket("looked", versions=True).storage(), FAST_RETRIES
    )
    findings = check_destination(storage, [], SystemClock())
    assert all(finding.level == "ok" for finding in findings)
    assert not list(storage.list_versions())


def test_recommended_lifecycle_rule_is_accepted(minio_running: Minio) -> None:
    server = minio_running.create_bucket("rule", versions=True)
    rule = json.loads(build_lifecycle_rule("prod/", 30))
    client = minio_running.client()
    client.put_bucket_lifecycle_configuration(Bucket=server.bucket, LifecycleConfiguration=rule)
    [kept] = client.get_bucket_lifecycle_configuration(Bucket=server.bucket)["Rules"]
    assert kept["NoncurrentVersionExpiration"] == {"NoncurrentDays": 30}


def test_lifecycle_rule_for_the_sign_of_life_is_accepted(minio_running: Minio) -> None:
    server = minio_running.create_bucket("sign-rule", versions=True)
    rule = json.loads(build_lifecycle_rule("prod/", 30, "prod/claims/"))
    client = minio_running.client()
    client.put_bucket_lifecycle_configuration(Bucket=server.bucket, LifecycleConfiguration=rule)
    _, kept = client.get_bucket_lifecycle_configuration(Bucket=server.bucket)["Rules"]
    assert kept["Filter"] == {"Prefix": "prod/claims/"}
    assert kept["NoncurrentVersionExpiration"] == {"NoncurrentDays": 1}


def test_upload_resumes_after_the_server_was_killed(tmp_path: Path) -> None:
    large = tmp_path / "large"
    sent = list[int]()
    large.write_bytes(os.urandom(4 * PART_BYTES))
    (tmp_path / "minio").mkdir()
    with run_minio(tmp_path / "minio") as running:
        storage = S3Storage(replace(running.server.storage(), connections=1), FAST_RETRIES)

        def kill(size_bytes: int) -> None:
            sent.append(size_bytes)
            if sum(sent) > 2.5 * PART_BYTES:
                running.kill()

        with pytest.raises(StorageUnavailable):
            storage.put("large", large, {}, kill)
        running.start()
        progress = list[int]()
        sink = io.BytesIO()
        storage.put("large", large, {}, progress.append)
        storage.get("large", sink)
        assert sink.getvalue() == large.read_bytes()
        assert progress[:2] == [PART_BYTES, PART_BYTES]  # Existing parts are reported immediately.
