"""Failures of the standard AWS credentials are storage errors that name their cause."""

from __future__ import annotations

import os
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import pytest

from heroctl_core.backup.storage.s3 import S3Storage
from heroctl_core.backup.storage.s3_errors import S3RetryPolicy
from heroctl_core.errors import StorageDenied, StorageError, StorageUnavailable
from tests.harness.injectors.s3_faults import Fault, S3Faults, s3_faults
from tests.harness.servers.s3_server import S3Server

pytestmark = pytest.mark.process


@pytest.fixture
def proxy(rclone: S3Server, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[S3Faults]:
    """Yield a proxy that also stands in for STS, in an environment without other AWS settings."""
    with s3_faults(rclone) as running:
        for name in [name for name in os.environ if name.startswith("AWS_")]:
            monkeypatch.delenv(name)
        monkeypatch.setenv("HOME", str(tmp_path))
        monkeypatch.setenv("AWS_EC2_METADATA_DISABLED", "true")
        monkeypatch.setenv("AWS_ENDPOINT_URL_STS", running.server.endpoint_url)
        monkeypatch.setenv("AWS_CA_BUNDLE", str(running.server.ca_file))
        monkeypatch.setenv("AWS_MAX_ATTEMPTS", "1")
        yield running


def list_and_fail(proxy: S3Faults) -> StorageError:
    config = replace(proxy.server.storage(), access_key_id=None, secret_access_key=None)
    with pytest.raises(StorageError) as caught:
        list(S3Storage(config, S3RetryPolicy(waits_s=(0.0,))).list())
    return caught.value


def use_web_identity(monkeypatch: pytest.MonkeyPatch, token_file: Path) -> None:
    monkeypatch.setenv("AWS_ROLE_ARN", "arn:aws:iam::123456789012:role/backup")
    monkeypatch.setenv("AWS_WEB_IDENTITY_TOKEN_FILE", str(token_file))


def test_expired_temporary_credentials_are_named(
    proxy: S3Faults, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name in ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN"):
        monkeypatch.setenv(name, "example")
    monkeypatch.setenv("AWS_CREDENTIAL_EXPIRATION", "2020-01-01T00:00:00Z")
    error = list_and_fail(proxy)
    assert type(error) is StorageDenied and "credentials have expired" in error.message


def test_missing_token_file_is_named(
    proxy: S3Faults, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    use_web_identity(monkeypatch, tmp_path / "absent")
    error = list_and_fail(proxy)
    assert type(error) is StorageDenied and "absent" in error.message


@pytest.mark.parametrize(
    ("status", "code", "kind"),
    [
        (403, "AccessDenied", StorageDenied),
        (400, "Throttling", StorageUnavailable),
        (503, "ServiceUnavailable", StorageUnavailable),
    ],
)
def test_error_of_sts_is_not_taken_for_one_of_the_bucket(
    proxy: S3Faults,
    monkeypatch: pytest.MonkeyPatch,
    tmp_path: Path,
    *,
    status: int,
    code: str,
    kind: type[StorageError],
) -> None:
    (tmp_path / "token").write_text("a-web-identity-token")
    use_web_identity(monkeypatch, tmp_path / "token")
    body = f"<ErrorResponse><Error><Code>{code}</Code></Error></ErrorResponse>"
    proxy.plan_fault("^POST", Fault(status, body=body), times=100)
    error = list_and_fail(proxy)
    assert type(error) is kind
    assert f"AssumeRoleWithWebIdentity failed: {status} {code}" in error.message
