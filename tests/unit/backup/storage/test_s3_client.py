"""S3 clients are small, and the users of a destination share one."""

from __future__ import annotations

import tracemalloc
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
from botocore.exceptions import ClientError

from heroctl_core import limits
from heroctl_core.backup.storage.s3 import S3Storage
from heroctl_core.backup.storage.s3_client import S3Client
from heroctl_core.backup.storage.s3_errors import S3RetryPolicy
from heroctl_core.config.model import Secret, Storage
from heroctl_core.errors import StorageDenied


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


@pytest.mark.parametrize(
    ("settings", "variables", "expected"),
    [
        ({}, {}, "eu-west-1"),
        ({}, {"AWS_REGION": ""}, "us-east-1"),
        ({}, {"AWS_DEFAULT_REGION": "eu-west-2"}, "eu-west-2"),
        ({}, {"AWS_PROFILE": "paris"}, "eu-west-3"),
        ({"region": "us-east-2"}, {}, "us-east-2"),
        ({"endpoint_url": "https://store.test"}, {}, "us-east-1"),
    ],
)
def test_aws_region_is_the_last_source_of_the_region(
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    settings: dict[str, Any],
    variables: dict[str, str],
    expected: str,
) -> None:
    (tmp_path / "config").write_text("[profile paris]\nregion = eu-west-3\n")
    monkeypatch.setenv("AWS_CONFIG_FILE", str(tmp_path / "config"))
    monkeypatch.delenv("AWS_DEFAULT_REGION", raising=False)
    monkeypatch.delenv("AWS_PROFILE", raising=False)
    for name, value in ({"AWS_REGION": "eu-west-1"} | variables).items():
        monkeypatch.setenv(name, value)
    config = Storage("s3", "far", "backups", access_key_id="id", secret_access_key=Secret("secret"))
    client = S3Client(replace(config, **settings), S3RetryPolicy())
    assert client.call_with_retries("none", {}, lambda boto: boto.meta.region_name) == expected


def test_rejected_request_stays_in_its_aws_region(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("AWS_CONFIG_FILE", str(tmp_path / "absent"))
    monkeypatch.setenv("AWS_IGNORE_CONFIGURED_ENDPOINT_URLS", "true")
    monkeypatch.setenv("AWS_REGION", "us-gov-west-1")
    monkeypatch.delenv("AWS_DEFAULT_REGION", raising=False)
    monkeypatch.delenv("AWS_PROFILE", raising=False)
    regions = []

    def reject_without_sending(client: Any) -> None:
        regions.append(client.meta.region_name)
        raise ClientError({"ResponseMetadata": {"HTTPStatusCode": 400}}, "HeadObject")

    config = Storage("s3", "far", "backups", access_key_id="id", secret_access_key=Secret("secret"))
    client = S3Client(config, S3RetryPolicy())
    with pytest.raises(StorageDenied):
        client.call_with_retries("head_object", {}, reject_without_sending)
    assert regions == ["us-gov-west-1"]
