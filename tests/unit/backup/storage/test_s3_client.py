"""S3 clients are small, and the users of a destination share one."""

from __future__ import annotations

import tracemalloc
from dataclasses import replace
from pathlib import Path

import pytest

from heroctl_core import limits
from heroctl_core.backup.storage.s3 import S3Storage
from heroctl_core.backup.storage.s3_client import S3Client
from heroctl_core.backup.storage.s3_errors import S3RetryPolicy
from heroctl_core.config.model import Secret, Storage


def open_client(bucket: str) -> object:
    config = Storage("s3", bucket, bucket, "local", "", "id", secret_access_key=Secret("secret"))
    return S3Client(config, S3RetryPolicy()).call_with_retries("none", {}, lambda client: client)


def test_another_client_loads_no_api_models() -> None:
    clients = [open_client("first")]
    tracemalloc.start()
    try:
        clients.append(open_client("second"))
        size_bytes, _ = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert size_bytes < 6 * limits.MIB  # The interpreter may resize a table of its own meanwhile.


def test_client_is_shared_until_its_settings_change(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    config = Storage("s3", "far", "backups", secret_access_key_file=tmp_path / "secret")
    first = S3Storage(config)._client
    assert S3Storage(replace(config, prefix="changes/"))._client is first
    assert S3Storage(replace(config, bucket="other"))._client is not first
    (tmp_path / "secret").write_text("renewed")
    second = S3Storage(config)._client
    assert second is not first
    monkeypatch.setenv("AWS_PROFILE", "other")
    assert S3Storage(config)._client is not second
