"""Translate S3 error responses into storage errors, and decide whether to retry.

Error codes differ between servers, and a HEAD response has none, so the HTTP status and the clock
skew are considered too. This module performs no I/O.

A request is retried after no response, 408, 429, or any 5xx except 501 and 507. An unknown error
fails the operation, and says nothing about what is stored.
"""

from __future__ import annotations

import re
from dataclasses import dataclass, replace
from enum import Enum
from typing import Final

from ...base.recorded_phrases import FULL_HINT, FULL_MESSAGE
from ...base.redaction import redact
from ...config.destinations import format_recover_command
from ...config.model import Storage
from ...errors import (
    HeroctlError,
    ObjectMissing,
    PermissionMissing,
    StorageDenied,
    StorageError,
    StorageUnavailable,
)
from .base import advise_creation

# S3 rejects signatures that are 15 minutes off. This leaves room for a slow upload.
SKEW_S: Final = 840


@dataclass(frozen=True, slots=True)
class S3RetryPolicy:
    """The timeout and retry delays for S3 requests.

    Attributes:
        idle_timeout_s: The maximum time without traffic, or None for the configured value. There is
            no limit while bytes flow.
        waits_s: The delay before each retry.
        retries_unreachable: Whether to retry if the server cannot be reached or stays silent.
        retries_early: Whether to repeat a request once after a few seconds of silence, instead of
            waiting for the whole idle timeout. A slow server then receives it twice.
    """

    idle_timeout_s: float | None = None
    waits_s: tuple[float, ...] = (1.0, 2.0, 4.0, 8.0)
    retries_unreachable: bool = True
    retries_early: bool = False


class RetryAction(Enum):
    """The action to take after a failed S3 request."""

    STOP = "stop"
    RETRY = "retry"  # Retry after a delay.
    RENEW = "renew"  # Retry if the credentials have changed.


@dataclass(frozen=True, slots=True)
class S3ErrorResponse:
    """An S3 error response. `skew_s` is how far the local clock is ahead of the server's."""

    status: int
    code: str
    message: str = ""
    skew_s: float = 0.0


@dataclass(frozen=True, slots=True)
class S3Failure:
    """The storage error for a failed S3 request, and the action to take before raising it."""

    error: StorageError
    action: RetryAction = RetryAction.STOP


_OPERATIONS: Final = {  # The description of each operation, and the permission that it needs.
    "put_object": ("store", "s3:PutObject"),
    "create_multipart_upload": ("store", "s3:PutObject"),
    "upload_part": ("store", "s3:PutObject"),
    "complete_multipart_upload": ("store", "s3:PutObject"),
    "get_object": ("read", "s3:GetObject"),
    "head_object": ("read", "s3:GetObject"),
    "get_object_retention": ("read the lock of", "s3:GetObjectRetention"),
    "get_object_legal_hold": ("read the legal hold of", "s3:GetObjectLegalHold"),
    "get_object_lock_configuration": ("read the locks of", "s3:GetBucketObjectLockConfiguration"),
    "get_bucket_versioning": ("read the versioning status of", "s3:GetBucketVersioning"),
    "list_objects_v2": ("list", "s3:ListBucket"),
    "delete_object": ("delete", "s3:DeleteObject"),
    "get_object_version": ("read", "s3:GetObjectVersion"),
    "head_object_version": ("read", "s3:GetObjectVersion"),
    "delete_object_version": ("delete", "s3:DeleteObjectVersion"),
    "get_object_retention_version": ("read the lock of", "s3:GetObjectRetention"),
    "get_object_legal_hold_version": ("read the legal hold of", "s3:GetObjectLegalHold"),
    "list_object_versions": ("list the versions in", "s3:ListBucketVersions"),
    "list_multipart_uploads": ("list the uploads to", "s3:ListBucketMultipartUploads"),
    "list_parts": ("list the parts of", "s3:ListMultipartUploadParts"),
    "abort_multipart_upload": ("abort the upload to", "s3:AbortMultipartUpload"),
}
EXPIRED_CODES: Final = ("ExpiredToken", "ExpiredTokenException", "TokenRefreshRequired")
_CREDENTIAL_ERRORS: Final = {
    **dict.fromkeys(EXPIRED_CODES, "the credentials have expired"),
    "InvalidToken": "the session token is not valid",
    "InvalidAccessKeyId": "the server does not recognize the access key",
    "SignatureDoesNotMatch": "the secret access key does not match the access key",
}
_MISSING_CODES: Final = frozenset({"NoSuchKey", "NoSuchVersion", "NoSuchUpload", "404"})
_OPTIONAL_OPERATIONS: Final = (
    frozenset(  # Not every store supports these lock and version operations.
        name for name in _OPERATIONS if re.search("retention|legal|lock|object_versions", name)
    )
)
_UNSUPPORTED_STATUSES: Final = frozenset({400, 404, 405, 501})
_PERMISSION_CODES: Final = frozenset({"AccessDenied", "Forbidden", "Unauthorized", "403"})
# Without an error name, these statuses may also mean that the credentials have expired.
_AMBIGUOUS_CODES: Final = frozenset({"400", "401"})
# R2 sends the first code for a wrong region, and MinIO and Garage the second. HEAD gets no name.
_REGION_CODES: Final = frozenset(
    {"InvalidRegionName", "AuthorizationHeaderMalformed", "InvalidRegion", "400"}
)
_SIGNATURE_CODES: Final = frozenset({"SignatureDoesNotMatch", "403"})
# Denials that are not caused by a missing permission: a pattern for the code or message, a
# description, and a hint.
_OTHER_DENIALS: Final = tuple(
    (re.compile(pattern, re.IGNORECASE), words, hint)
    for pattern, words, hint in (
        ("cap exceeded", "a usage cap of the account is reached", "raise the cap at the provider"),
        (
            r"ObjectLocked|object lock|\bWORM\b",
            "the object is locked",
            "wait until its lock ends, or check the bucket's lock settings",
        ),
        (
            "InvalidObjectState|Glacier",
            "the object is in an archive storage class and cannot be read immediately",
            "restore it at the provider first, and keep backups in a class with immediate access",
        ),
        (
            r"^(\w*Account|NotSignedUp|InvalidPayer|AllAccessDisabled)",
            "there is a problem with the account",
            "check the account at the provider: payment, region, sign-up",
        ),
        (
            r"\bKMS\b",
            "its encryption key cannot be used",
            "check the KMS key at the provider, and allow this access key to use it",
        ),
    )
)
_NAMED_PERMISSION: Final = re.compile(r"not authorized to perform: (\w+:\w+)")
_TRANSIENT_CODES: Final = frozenset(
    {"BadDigest", "XAmzContentSHA256Mismatch", "IncompleteBody", "RequestTimeout", "SlowDown"}
    | {"OperationAborted", "RequestTimeTooSkewed"}
    | {"Throttling", "IDPCommunicationError"}  # STS sends these with the status 400.
)
_TRANSIENT_STATUSES: Final = frozenset({408, 429, *range(500, 600)}) - {501}
_FULL_CODE_SUFFIXES: Final = ("QuotaExceeded", "StorageFull", "StorageLimitExceeded")
# Some stores use a general code, such as AccessDenied or EntityTooLarge.
_FULL_PHRASES: Final = (
    "storage cap exceeded",  # B2
    "quota is reached",  # Garage
    "upload exceeds quota",  # OpenStack Swift
    "bucket quota exceeded",
    "disk quota exceeded",
    "no space left on device",
)
KEY_HINT: Final = (
    "check this destination's access key in the backup settings, the files named there or the "
    "AWS_* variables; if it is in the output of heroctl config show --shared, correct it with "
    "heroctl config share FILE"
)
_GIVEN_KEY_HINT: Final = "check the access key and its secret, then repeat this command"
_EXPIRED_KEY_HINT: Final = "renew the credentials, then repeat this command"


def classify_error_response(
    storage: str, url: str, operation: str, response: S3ErrorResponse
) -> S3Failure:
    """Classify the error response to `operation` on `url` at the destination named `storage`."""
    action, permission = _OPERATIONS[operation]
    prefix = f"{storage}: cannot {action} {url}"
    if response.code in ("RequestTimeTooSkewed", "403") and abs(response.skew_s) > SKEW_S:
        side = "ahead of" if response.skew_s > 0 else "behind"
        text = f"{prefix}: this machine's clock is {abs(response.skew_s):.0f} s {side} the server's"
        return S3Failure(StorageDenied(text, hint="set the clock: timedatectl set-ntp true"))
    if response.code == "NoSuchBucket":
        hint = f"correct this destination's bucket setting; {advise_creation('bucket')}"
        error = StorageDenied(f"{prefix}: there is no such bucket", hint=hint)
        return S3Failure(error._with_fault("no_bucket"))
    if response.code in _CREDENTIAL_ERRORS:
        error = StorageDenied(f"{prefix}: {_CREDENTIAL_ERRORS[response.code]}", hint=KEY_HINT)
        error._fault = "expired_key" if response.code in EXPIRED_CODES else "wrong_key"
        return S3Failure(error, RetryAction.RENEW)
    if _is_storage_full(response):
        text = f"{prefix}: {FULL_MESSAGE} ({format_s3_error_response(response)})"
        return S3Failure(StorageUnavailable(text, hint=FULL_HINT))
    if is_transient_response(response):
        hint = "the request failed several times; check whether the provider reports an outage"
        return S3Failure(
            StorageUnavailable(f"{prefix}: {format_s3_error_response(response)}", hint=hint),
            RetryAction.RETRY,
        )
    # This comes last, so that an expired token does not pass for a store without versions or locks.
    if response.code in _MISSING_CODES or (
        operation in _OPTIONAL_OPERATIONS and response.status in _UNSUPPORTED_STATUSES
    ):
        return S3Failure(ObjectMissing(f"{storage}: there is no {url}"))
    # A proxy's error page has no S3 error code.
    response = replace(response, code=response.code or str(response.status))
    return _classify_permanent_s3_failure(prefix, permission, response)


def classify_credential_failure(
    storage: str, reason: str, *, is_transient: bool, is_expired: bool, needs_mfa: bool
) -> S3Failure:
    """Classify a failure to obtain credentials from the standard AWS sources, such as STS."""
    text = f"{storage}: cannot get AWS credentials: {' '.join(redact(reason).split()):.400}"
    hint = "renew the standard AWS credentials, or set access_key_id and secret_access_key"
    if needs_mfa:  # A retry would need a new code.
        hint = "try again on a terminal with a new MFA code, or use credentials without MFA"
    elif is_transient:
        hint = "check the network, and whether the provider reports an outage"
        return S3Failure(StorageUnavailable(text, hint=hint), RetryAction.RETRY)
    error = StorageDenied(text, hint=hint)
    error._fault = "expired_key" if is_expired else "mfa" if needs_mfa else None
    return S3Failure(error, RetryAction.RENEW)


def is_transient_response(response: S3ErrorResponse) -> bool:
    """Check whether the same request is likely to succeed after a delay."""
    return response.code in _TRANSIENT_CODES or response.status in _TRANSIENT_STATUSES


def may_reject_region(response: S3ErrorResponse) -> bool:
    """Check whether a store may send this response because of the region in the signature."""
    names_region = response.status == 400 and "region" in response.message.lower()
    return names_region or (response.code or str(response.status)) in _REGION_CODES


def may_reject_signature(response: S3ErrorResponse) -> bool:
    """Check whether a response may mean that the store has computed a different signature."""
    return response.code in _SIGNATURE_CODES


def _classify_permanent_s3_failure(
    prefix: str, permission: str, response: S3ErrorResponse
) -> S3Failure:
    """Classify a permanent S3 failure, such as a missing permission or a locked object.

    A HEAD request with an expired token gets only the status 400, without an error name. A purely
    numeric error code therefore makes the client reload its credentials.
    """
    code_and_message = f"{response.code} {response.message}"
    details = format_s3_error_response(response)
    named = _NAMED_PERMISSION.search(response.message)
    for pattern, description, hint in _OTHER_DENIALS:
        if pattern.search(code_and_message):
            # A write-only key for an encrypted bucket is denied kms:Decrypt by name.
            kind = PermissionMissing if named else StorageDenied
            return S3Failure(kind(f"{prefix}: {description} ({details})", hint=hint))
    if response.code in _PERMISSION_CODES | _AMBIGUOUS_CODES:
        permission = named[1] if named else permission
        text = f"{prefix}: {details}; the permission {permission} may be missing"
        kind = PermissionMissing if response.code in _PERMISSION_CODES else StorageDenied
        error = kind(text, hint=f"allow {permission} for this access key")
        return S3Failure(error, RetryAction.RENEW if response.code.isdigit() else RetryAction.STOP)
    hint = (
        "look up this error in the provider's documentation, and check this destination's settings"
    )
    return S3Failure(StorageDenied(f"{prefix}: {details}", hint=hint))


def _is_storage_full(response: S3ErrorResponse) -> bool:
    if response.status == 429 or response.code in _TRANSIENT_CODES:  # This quota limits requests.
        return False
    has_full_code = response.status == 507 or response.code.endswith(_FULL_CODE_SUFFIXES)
    return has_full_code or any(words in response.message.lower() for words in _FULL_PHRASES)


def format_s3_error_response(response: S3ErrorResponse) -> str:
    """Format a response's status, code and message as one line of limited length."""
    error_code, message = (
        " ".join(redact(text).split())[:200] for text in (response.code, response.message)
    )
    message = message.rstrip(".")
    code = f"{response.status} {error_code}" if not error_code.isdigit() else str(response.status)
    return f"{code} ({message})" if message and message != error_code else code


def has_expired_credentials(error: HeroctlError) -> bool:
    """Check whether a request failed because its credentials have expired."""
    return error._fault == "expired_key"


def needs_mfa_code(error: HeroctlError) -> bool:
    """Check whether a request failed because an MFA code was missing or wrong."""
    return error._fault == "mfa"


def adapt_key_hint(error: HeroctlError) -> None:
    """Replace the advice to correct a configured access key, also inside a longer hint."""
    if error._fault in ("wrong_key", "expired_key"):
        advice = _EXPIRED_KEY_HINT if has_expired_credentials(error) else _GIVEN_KEY_HINT
        error.hint = advice + error._hint_suffix


def adapt_hint_to_options(error: HeroctlError) -> None:
    """Replace a hint about server.yaml for a bucket that was given on the command line."""
    adapt_key_hint(error)
    if error._fault == "unknown_ca":
        error.hint = "pass the certificate of its CA with --s3-ca-file FILE"
    elif error._fault == "denied_read":
        error.hint = f"{error.hint} in a file, omit --backup, and later: heroctl config share FILE"


def adapt_hint_to_recovery(
    error: HeroctlError, storage: Storage, *, uses_aws_settings: bool = False
) -> None:
    """Replace a hint that helps a server to store backups, but not a new machine to read them.

    `uses_aws_settings` means that the command reads the shell's AWS variables and ~/.aws.
    """
    adapt_key_hint(error)
    if error._fault == "no_bucket":
        error.hint = "check the bucket's name and endpoint, or use another URL in the recovery kit"
    elif error._fault == "no_key" and uses_aws_settings:
        error.hint = "set the AWS variables or AWS_PROFILE"
    elif error._fault == "no_key":
        error.hint = (
            "AWS variables and ~/.aws are ignored, so give the access key in a file: "
            f"{format_recover_command(storage)} --s3-credentials FILE --key-file KIT"
        )
