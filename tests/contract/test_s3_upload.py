"""Multipart uploads to real S3 servers over TLS."""

from __future__ import annotations

import io
import os
import signal
import threading
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from multiprocessing import get_context
from pathlib import Path
from typing import Any

import pytest

from heroctl_core.backup.naming.names import build_archive_name
from heroctl_core.backup.storage import s3_upload
from heroctl_core.backup.storage.s3 import S3Storage
from heroctl_core.backup.storage.s3_client import S3Client
from heroctl_core.backup.storage.s3_errors import S3RetryPolicy
from heroctl_core.backup.storage.s3_upload import PART_BYTES
from heroctl_core.config import model
from tests.harness.servers.s3_server import S3Server
from tests.harness.servers.storage_servers import MINIO, S3_SERVERS

pytestmark = pytest.mark.process

SIZE = 3 * PART_BYTES + 1000


@pytest.fixture(scope="module")
def source(tmp_path_factory: pytest.TempPathFactory) -> Path:
    path = tmp_path_factory.mktemp("file") / "source"
    path.write_bytes(os.urandom(SIZE))
    return path


class Interrupted(Exception):
    """The exception with which a test aborts an upload."""


def test_large_file_is_uploaded_in_parts(server: S3Server, source: Path) -> None:
    """The newer checksums of boto3 break such uploads to stores other than AWS, only over TLS."""
    storage = S3Storage(server.storage())
    sent = list[int]()
    sink = io.BytesIO()
    storage.put("in-parts", source, {"sha256": "ab"}, sent.append)
    storage.get("in-parts", sink)
    assert sink.getvalue() == source.read_bytes()
    assert sum(sent) == SIZE
    assert dict(storage.head("in-parts").metadata) == {"sha256": "ab"}


def put_until_killed(config: model.Storage, source: Path) -> None:
    """Upload `source`, and kill this process after two and a half parts."""
    sent: list[int] = []

    def kill(size_bytes: int) -> None:
        sent.append(size_bytes)
        if sum(sent) > 2.5 * PART_BYTES:
            os.kill(os.getpid(), signal.SIGKILL)

    S3Storage(config).put("cut", source, {}, kill)


def test_upload_resumes_after_its_process_was_killed(server: S3Server, source: Path) -> None:
    # This limit ensures that a part has arrived.
    two_at_a_time = replace(server.storage(), provider="r2")
    killed = get_context("spawn").Process(target=put_until_killed, args=(two_at_a_time, source))
    killed.start()
    killed.join()
    assert killed.exitcode == -signal.SIGKILL
    storage = S3Storage(server.storage())
    progress = list[int]()
    sink = io.BytesIO()
    storage.put("cut", source, {}, progress.append)
    storage.get("cut", sink)
    assert sink.getvalue() == source.read_bytes()
    assert sum(progress) == SIZE
    assert PART_BYTES in progress  # An existing part is reported in one step.


def test_r2_gets_equal_parts_two_at_a_time(rclone: S3Server, source: Path, tmp_path: Path) -> None:
    """R2 rejects unequal parts and higher concurrency."""
    config = replace(rclone.storage(prefix=f"{tmp_path.name}/"), provider="r2")
    progress: dict[int, int] = {}

    def stop_in_third_part(size_bytes: int) -> None:
        thread = threading.get_ident()
        progress[thread] = progress.get(thread, 0) + size_bytes
        if sum(progress.values()) > 2.5 * PART_BYTES:
            raise Interrupted

    with pytest.raises(Interrupted):
        S3Storage(config).put("parts", source, {}, stop_in_third_part)
    assert len(progress) == 2
    client = S3Client(config, S3RetryPolicy())
    key = f"{tmp_path.name}/parts"
    (upload,) = client.call("list_multipart_uploads", Prefix=key)["Uploads"]
    parts = client.call("list_parts", Key=key, UploadId=upload["UploadId"])["Parts"]
    assert {part["Size"] for part in parts if part["PartNumber"] < 4} == {PART_BYTES}


def abandon_upload(storage: S3Storage, name: str, source: Path) -> None:
    """Start an upload and leave it incomplete."""

    def stop(_bytes: int) -> None:
        raise Interrupted

    with pytest.raises(Interrupted):
        storage.put(name, source, {}, stop)


@pytest.fixture(params=[server for server in S3_SERVERS if server != MINIO])
def server_listing_uploads(request: pytest.FixtureRequest) -> S3Server:
    """Return each server that lists incomplete uploads by prefix.

    MinIO lists one only by its full key, and deletes it after a day.
    """
    s3: S3Server = request.getfixturevalue(request.param)
    return s3


def test_own_abandoned_uploads_are_aborted(
    server_listing_uploads: S3Server, source: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Their parts cost money and appear in no listing. Uploads of other clusters are kept."""
    server = server_listing_uploads
    storage = S3Storage(server.storage(prefix=f"{tmp_path.name}/"))
    ours, theirs = (
        [build_archive_name("prod", cluster_id, 1, n, n, "ab" * 32) for n in (1, 2)]
        for cluster_id in ("0" * 32, "f" * 32)
    )
    abandon_upload(storage, ours[0], source)
    abandon_upload(storage, theirs[0], source)
    monkeypatch.setattr(s3_upload, "_ABANDONED_AFTER", timedelta(0))
    small = tmp_path / "small"
    small.touch()
    storage.put(ours[1], small, {})
    client = S3Client(server.storage(), S3RetryPolicy())
    remaining = client.call("list_multipart_uploads", Prefix=f"{tmp_path.name}/")["Uploads"]
    assert [upload["Key"] for upload in remaining] == [f"{tmp_path.name}/{theirs[0]}"]


def test_incomplete_uploads_are_searched_on_all_pages(
    server: S3Server, source: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    call = S3Client.call
    operations = list[str]()

    def call_with_small_pages(
        self: S3Client, operation: str, **parameters: object
    ) -> dict[str, Any]:
        operations.append(operation)
        if operation == "list_multipart_uploads":
            parameters["MaxUploads"] = 1
        return call(self, operation, **parameters)

    storage = S3Storage(server.storage(prefix=f"{tmp_path.name}/"))
    client = S3Client(server.storage(), S3RetryPolicy())
    for _ in range(2):
        client.call("create_multipart_upload", Key=f"{tmp_path.name}/c")
    abandon_upload(storage, "c", source)
    monkeypatch.setattr(S3Client, "call", call_with_small_pages)
    storage.put("c", source, {})
    assert operations.count("list_multipart_uploads") >= 3
    assert "create_multipart_upload" not in operations


@pytest.mark.ceph
def test_head_reports_when_an_object_lock_ends(ceph: S3Server, source: Path) -> None:
    """Retention must know which objects it cannot delete."""
    storage = S3Storage(ceph.storage())
    storage.put("locked", source, {})
    until = datetime.now(UTC).replace(microsecond=0) + timedelta(minutes=1)
    retention = {"Mode": "GOVERNANCE", "RetainUntilDate": until}
    lock = {"Bucket": ceph.bucket, "Key": "prod/locked"}
    S3Client(ceph.storage(), S3RetryPolicy()).call_with_retries(
        "put_object", {}, lambda client: client.put_object_retention(**lock, Retention=retention)
    )
    assert storage.head("locked").locked_until_ms == until.timestamp() * 1000
