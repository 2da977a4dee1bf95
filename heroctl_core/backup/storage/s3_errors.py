"""What the refusals of an S3 server mean for us, and whether to ask again. Pure.

Servers differ in their codes, and a HEAD has none at all; so the status and the clock count too.
"""

from __future__ import annotations

import re
from dataclasses import dataclass
from enum import Enum
from typing import Final

from ...errors import ObjectMissing, StorageDenied, StorageError, StorageUnavailable
from .base import FULL_HINT

SKEW_S: Final = 840  # S3 refuses what is signed 15 minutes off, also after a slow upload


@dataclass(frozen=True, slots=True)
class Patience:
    """How long one call may take: `silence_s` without a byte in either direction, but as long as it
    likes while bytes flow; None: as configured. Each of `waits_s` is one more try."""

    silence_s: float | None = None
    waits_s: tuple[float, ...] = (1.0, 2.0, 4.0, 8.0)


class Then(Enum):
    """What to do with a refusal."""

    STOP = "stop"
    RETRY = "retry"  # after a wait
    RENEW = "renew"  # if there are other credentials now


@dataclass(frozen=True, slots=True)
class Answer:
    """A refusal as the server gave it. `skew_s`: how far our clock is ahead of its clock."""

    status: int
    code: str
    message: str = ""
    skew_s: float = 0.0


@dataclass(frozen=True, slots=True)
class Refusal:
    """Our error for an answer, and what to do before it is raised."""

    error: StorageError
    then: Then = Then.STOP


_OPERATIONS: Final = {  # what it does, the right that it needs
    "put_object": ("store", "s3:PutObject"),
    "create_multipart_upload": ("store", "s3:PutObject"),
    "upload_part": ("store", "s3:PutObject"),
    "complete_multipart_upload": ("store", "s3:PutObject"),
    "get_object": ("read", "s3:GetObject"),
    "head_object": ("read", "s3:GetObject"),
    "get_object_retention": ("see the lock of", "s3:GetObjectRetention"),
    "get_object_legal_hold": ("see the legal hold of", "s3:GetObjectLegalHold"),
    "get_object_lock_configuration": ("see the locks of", "s3:GetBucketObjectLockConfiguration"),
    "get_bucket_versioning": ("look at the versions of", "s3:GetBucketVersioning"),
    "list_objects_v2": ("list", "s3:ListBucket"),
    "delete_object": ("delete", "s3:DeleteObject"),
    "get_object_version": ("read", "s3:GetObjectVersion"),
    "head_object_version": ("read", "s3:GetObjectVersion"),
    "delete_object_version": ("delete", "s3:DeleteObjectVersion"),
    "get_object_retention_version": ("see the lock of", "s3:GetObjectRetention"),
    "get_object_legal_hold_version": ("see the legal hold of", "s3:GetObjectLegalHold"),
    "list_object_versions": ("list the versions in", "s3:ListBucketVersions"),
    "list_multipart_uploads": ("list the uploads to", "s3:ListBucketMultipartUploads"),
    "list_parts": ("list the parts of", "s3:ListMultipartUploadParts"),
    "abort_multipart_upload": ("drop the upload to", "s3:AbortMultipartUpload"),
}
_CREDENTIALS: Final = {
    "ExpiredToken": "the credentials have expired",
    "TokenRefreshRequired": "the credentials have expired",
    "InvalidToken": "the session token is not valid there",
    "InvalidAccessKeyId": "the access key is not known there",
    "SignatureDoesNotMatch": "the secret access key does not fit the access key",
}
_MISSING: Final = frozenset({"NoSuchKey", "NoSuchVersion", "NoSuchUpload", "404"})
_MAY_LACK: Final = frozenset(  # what is asked about locks and versions: not every store has them
    name for name in _OPERATIONS if re.search("retention|legal|lock|object_versions", name)
)
_LACKS: Final = frozenset({400, 404, 405, 501})
_RIGHTS: Final = frozenset({"AccessDenied", "Forbidden", "Unauthorized", "400", "401", "403"})
# What stores refuse although no right is missing, by code or message; what it is; what to do.
_REASONS: Final = tuple(
    (re.compile(pattern, re.IGNORECASE), words, hint)
    for pattern, words, hint in (
        ("cap exceeded", "a cap of the account is reached", "raise it at the provider"),
        (
            r"ObjectLocked|object lock|\bWORM\b",
            "it is locked there",
            "wait until its lock ends, or look at the rules of the bucket",
        ),
        (
            "InvalidObjectState|Glacier",
            "it is in an archive class, which gives nothing back at once",
            "bring it back at the provider first; keep backups in a class that can be read at once",
        ),
        (
            r"^(\w*Account|NotSignedUp|InvalidPayer|AllAccessDisabled)",
            "something is wrong with the account",
            "look at the account at the provider: payment, region, sign-up",
        ),
        (
            r"\bKMS\b",
            "its encryption key cannot be used",
            "look at the key at the provider, and let this access key use it",
        ),
    )
)
_NAMED_RIGHT: Final = re.compile(r"not authorized to perform: (\w+:\w+)")
_PASSING: Final = frozenset(
    {"BadDigest", "XAmzContentSHA256Mismatch", "IncompleteBody", "RequestTimeout", "SlowDown"}
    | {"OperationAborted", "RequestTimeTooSkewed"}
)
_BUSY: Final = frozenset({429, 500, 502, 503, 504})
KEY_HINT: Final = "check the access key of this storage in server.yaml, or the files that it names"


def refusal(storage: str, url: str, operation: str, answer: Answer) -> Refusal:
    """What `answer` to `operation` on `url` means; `storage` is the name of the destination."""
    action, right = _OPERATIONS[operation]
    what = f"{storage}: cannot {action} {url}"
    if answer.code in ("RequestTimeTooSkewed", "403") and abs(answer.skew_s) > SKEW_S:
        side = "ahead of" if answer.skew_s > 0 else "behind"
        text = f"{what}: this machine's clock is {abs(answer.skew_s):.0f} s {side} the server's"
        return Refusal(StorageDenied(text, hint="set the clock: timedatectl set-ntp true"))
    if answer.code == "NoSuchBucket":
        hint = "make the bucket, or correct the key bucket of this storage"
        return Refusal(StorageDenied(f"{what}: there is no such bucket", hint=hint))
    if answer.code in _MISSING or (operation in _MAY_LACK and answer.status in _LACKS):
        return Refusal(ObjectMissing(f"{storage}: there is no {url}"))
    if answer.code in _CREDENTIALS:
        error = StorageDenied(f"{what}: {_CREDENTIALS[answer.code]}", hint=KEY_HINT)
        return Refusal(error, Then.RENEW)
    if _is_full(answer):
        text = f"{what}: the destination is full ({_told(answer)})"
        return Refusal(StorageUnavailable(text, hint=FULL_HINT))
    if answer.code in _PASSING or answer.status in _BUSY:
        hint = "it was tried several times; see whether the provider reports a fault"
        return Refusal(StorageUnavailable(f"{what}: {_told(answer)}", hint=hint), Then.RETRY)
    return _denied(what, right, answer)


def _denied(what: str, right: str, answer: Answer) -> Refusal:
    """A refusal for good. Only some are about rights; a HEAD with an old token gets a bare 400."""
    told = f"{answer.code} {answer.message}"
    for pattern, words, hint in _REASONS:
        if pattern.search(told):
            return Refusal(StorageDenied(f"{what}: {words} ({_told(answer)})", hint=hint))
    if answer.code in _RIGHTS:
        named = _NAMED_RIGHT.search(answer.message)
        right = named[1] if named else right
        text = f"{what}: {_told(answer)}; the right {right} may be missing"
        error = StorageDenied(text, hint=f"allow {right} for this access key")
        return Refusal(error, Then.RENEW if answer.code.isdigit() else Then.STOP)
    hint = "look at what the provider says of that, and check the keys of this storage"
    return Refusal(StorageDenied(f"{what}: {_told(answer)}", hint=hint))


def _is_full(answer: Answer) -> bool:
    """Whether there is no room, or none that was paid for; each store says it in another way."""
    is_over_quota = answer.code.endswith("QuotaExceeded")
    return answer.status == 507 or is_over_quota or "storage cap exceeded" in answer.message


def _told(answer: Answer) -> str:
    """Code and words of the server, on one line and not endless."""
    told, words = (" ".join(text.split())[:200] for text in (answer.code, answer.message))
    words = words.rstrip(".")
    code = f"{answer.status} {told}" if not told.isdigit() else str(answer.status)
    return f"{code} ({words})" if words and words != told else code
