"""Tests for translating S3 error responses into messages and hints."""

from __future__ import annotations

import pytest

from heroctl_core.backup.destination_doctor import finding_from_error
from heroctl_core.backup.storage.s3_errors import (
    RetryAction,
    S3ErrorResponse,
    adapt_key_hint,
    classify_error_response,
    has_expired_credentials,
    may_reject_region,
)
from heroctl_core.config.model import Config, Storage
from heroctl_core.errors import PermissionMissing, StorageDenied, StorageError, StorageUnavailable
from heroctl_core.node.backups import destination_check
from heroctl_core.recovery.source.shortfalls import describe_unreadable

USER = "User: arn:aws:iam::123456789012:user/backup is not authorized to perform: "


@pytest.mark.parametrize(
    ("answer", "words", "hint"),
    [
        (S3ErrorResponse(403, "ObjectLockedByBucketPolicy"), "the object is locked", "lock"),  # R2
        (
            S3ErrorResponse(400, "InvalidRequest", "Object is WORM protected"),
            "the object is locked",
            "lock",
        ),
        (
            S3ErrorResponse(403, "AccessDenied", "object protected by object lock."),
            "the object is locked",
            "lock",
        ),
        (
            S3ErrorResponse(403, "InvalidObjectState"),
            "an archive storage class",
            "restore it",
        ),  # Glacier
        (S3ErrorResponse(403, "AccountProblem"), "problem with the account", "at the provider"),
        (S3ErrorResponse(403, "NotSignedUp"), "problem with the account", "at the provider"),
        (
            S3ErrorResponse(403, "AccessDenied", "Download cap exceeded"),
            "a usage cap of the account",
            "raise the cap",
        ),
        (
            S3ErrorResponse(403, "KMS.DisabledException"),
            "its encryption key cannot be used",
            "the KMS key",
        ),
        (
            S3ErrorResponse(403, "AccessDenied", f"{USER}kms:GenerateDataKey on resource"),
            "its encryption key cannot be used",
            "allow this access key to use it",
        ),
        (
            S3ErrorResponse(403, "Surprise", "Never heard of"),
            "403 Surprise (Never heard of)",
            "provider",
        ),
    ],
)
def test_other_refusals_are_not_blamed_on_permissions(
    answer: S3ErrorResponse, words: str, hint: str
) -> None:
    error = classify_error_response("far", "s3://b/a", "get_object", answer).error
    assert isinstance(error, StorageDenied)
    assert str(error).startswith("far: cannot read s3://b/a: ") and words in str(error)
    assert "right" not in str(error) and hint in str(error.hint)


@pytest.mark.parametrize(
    ("message", "right"),
    [("Access Denied.", "s3:GetObject"), (f"{USER}s3:GetObjectVersion on", "s3:GetObjectVersion")],
)
def test_missing_permission_is_the_one_that_the_store_names(message: str, right: str) -> None:
    error = classify_error_response(
        "far", "s3://b/a", "get_object", S3ErrorResponse(403, "AccessDenied", message)
    ).error
    assert error.hint == f"allow {right} for this access key"


def test_hint_for_a_rejected_access_key_names_the_shared_configuration() -> None:
    """After `heroctl init`, the access key is not in server.yaml."""
    response = S3ErrorResponse(403, "SignatureDoesNotMatch")
    failure = classify_error_response("far", "s3://bucket/a", "put_object", response)
    assert "heroctl config share FILE" in str(failure.error.hint)


@pytest.mark.parametrize(
    ("response", "kind"),
    [
        (S3ErrorResponse(403, "AccessDenied"), PermissionMissing),
        (S3ErrorResponse(403, "Forbidden"), PermissionMissing),
        (S3ErrorResponse(401, "Unauthorized"), PermissionMissing),
        (S3ErrorResponse(403, ""), PermissionMissing),
        (S3ErrorResponse(403, "403"), PermissionMissing),
        (S3ErrorResponse(403, "AccessDenied", f"{USER}kms:Decrypt on resource"), PermissionMissing),
        (S3ErrorResponse(403, "403", skew_s=3600), StorageDenied),
        (S3ErrorResponse(400, "400"), StorageDenied),
        (S3ErrorResponse(401, "401"), StorageDenied),
        (S3ErrorResponse(400, "ExpiredToken"), StorageDenied),
        (S3ErrorResponse(403, "InvalidAccessKeyId"), StorageDenied),
        (S3ErrorResponse(403, "AccessDenied", "Download cap exceeded"), StorageDenied),
        (S3ErrorResponse(403, "Surprise"), StorageDenied),
        (S3ErrorResponse(501, "NotImplemented"), StorageDenied),
    ],
)
def test_only_a_missing_permission_suggests_write_only_credentials(
    response: S3ErrorResponse, kind: type[StorageError]
) -> None:
    assert type(classify_error_response("far", "s3://b/a", "get_object", response).error) is kind


@pytest.mark.parametrize("status", [408, 429, 500, 503, 505, 520, 599])
@pytest.mark.parametrize("code", ["", "Surprise", "AccessDenied"])
def test_timeouts_and_server_errors_are_retried(status: int, code: str) -> None:
    response = S3ErrorResponse(status, code or str(status))
    failure = classify_error_response("far", "s3://b/a", "put_object", response)
    assert isinstance(failure.error, StorageUnavailable)
    assert failure.action is RetryAction.RETRY


@pytest.mark.parametrize("operation", ["list_object_versions", "get_object_retention"])
@pytest.mark.parametrize("code", ["ExpiredToken", "RequestTimeout"])
def test_failure_is_not_taken_for_a_store_without_versions_or_locks(
    operation: str, code: str
) -> None:
    error = classify_error_response("far", "s3://b/a", operation, S3ErrorResponse(400, code)).error
    assert isinstance(error, StorageDenied | StorageUnavailable)


@pytest.mark.parametrize(
    ("response", "is_full"),
    [
        (S3ErrorResponse(403, "AccessDenied", "Forbidden: Bucket size quota is reached"), True),
        (S3ErrorResponse(400, "EntityTooLarge", "Upload exceeds quota."), True),
        (S3ErrorResponse(500, "InternalError", "write: no space left on device"), True),
        (S3ErrorResponse(403, "AccessDenied", "Transaction cap exceeded"), False),
        (S3ErrorResponse(429, "RequestQuotaExceeded"), False),
        (S3ErrorResponse(503, "SlowDown", "The request quota is reached"), False),
        (S3ErrorResponse(403, "QuotaExceeded"), True),
    ],
)
def test_only_a_limit_on_storage_means_full(response: S3ErrorResponse, *, is_full: bool) -> None:
    error = classify_error_response("far", "s3://backups/a", "put_object", response).error
    assert ("the destination is full" in error.message) == is_full


@pytest.mark.parametrize(
    ("response", "expected"),
    [
        (S3ErrorResponse(400, "InvalidRegionName"), True),
        (S3ErrorResponse(400, "InvalidArgument", "Region eu-west-1 is unknown"), True),
        (S3ErrorResponse(400, ""), True),
        (S3ErrorResponse(400, "ExpiredToken"), False),
        (S3ErrorResponse(503, "ServiceUnavailable", "The region is overloaded"), False),
    ],
)
def test_rejected_region_is_recognized(response: S3ErrorResponse, *, expected: bool) -> None:
    assert may_reject_region(response) is expected


@pytest.mark.parametrize(
    ("code", "advice"),
    [("ExpiredToken", "renew"), ("TokenRefreshRequired", "renew"), ("InvalidToken", "check")],
)
def test_rejected_key_is_recognized_whatever_the_error_says(code: str, advice: str) -> None:
    """Automatic recovery waits for an expired key, so that must not depend on the wording."""
    response = S3ErrorResponse(400, code)
    cause = classify_error_response("far", "s3://far/", "get_object", response).error
    cause.message = cause.hint = "reworded"
    error = describe_unreadable(cause, "this restore needs it")
    assert has_expired_credentials(error) is (advice == "renew")
    adapt_key_hint(error)
    assert str(error.hint).startswith(advice)


@pytest.mark.parametrize(
    ("code", "advice"),
    [
        ("InvalidAccessKeyId", "check the access key and its secret"),
        ("ExpiredToken", "renew the credentials"),
    ],
)
def test_rejected_key_is_recognized_after_a_destination_check(
    monkeypatch: pytest.MonkeyPatch, code: str, advice: str
) -> None:
    """`heroctl init` gets the error through a finding, and has no settings to correct yet."""
    response = S3ErrorResponse(403, code)
    cause = classify_error_response("far", "s3://far/", "put_object", response).error
    findings = [finding_from_error("far", cause)]
    monkeypatch.setattr(destination_check, "diagnose_backup_destinations", lambda *_: findings)
    far = Storage("s3", "far", bucket="far")
    with pytest.raises(StorageError) as raised:
        destination_check.check_new_destinations(Config(), [far], [], is_restored=True)
    adapt_key_hint(raised.value)
    assert raised.value.hint == f"{advice}, then repeat this command"
