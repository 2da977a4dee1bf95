"""An S3 bucket in memory whose requests fail at random, behind the product's own S3 adapter.

Only boto3's client is replaced, so retries and the classification of errors are the real ones.
"""

from __future__ import annotations

import io
import re
import threading
from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime
from functools import partial
from random import Random
from types import SimpleNamespace
from typing import Any, Final

from botocore import exceptions as boto
from botocore.response import StreamingBody

from heroctl_core.backup.inventory.catalog import Location
from heroctl_core.backup.storage.factory import CHANGES
from heroctl_core.backup.storage.s3 import S3Storage
from heroctl_core.backup.storage.s3_client import S3Client
from heroctl_core.backup.storage.s3_errors import S3RetryPolicy
from heroctl_core.base.clock import Clock
from heroctl_core.config.model import Secret, Storage

_ENDPOINT: Final = "https://bucket.invalid"
_RETRY_POLICY: Final = S3RetryPolicy(waits_s=(0.0, 0.0))
_RANDOM_SUFFIX: Final = re.compile(r"-[0-9a-f]{8,16}(\.tar\.gz|\.piece|$)")


@dataclass(frozen=True, slots=True)
class ErrorResponse:
    """An HTTP status and an S3 error code. The status 0 stands for a broken connection."""

    status: int
    code: str = ""

    def build_exception(self, operation: str) -> Exception:
        """Return what boto3 raises. The response to a HEAD request has no error code."""
        if not self.status:
            broken: Exception = boto.ConnectionClosedError(endpoint_url=_ENDPOINT)
            return broken
        code = self.code if self.code and operation != "head_object" else str(self.status)
        response = {"Error": {"Code": code}, "ResponseMetadata": {"HTTPStatusCode": self.status}}
        error: Exception = boto.ClientError(response, operation)
        return error


ACCESS_DENIED: Final = ErrorResponse(403, "AccessDenied")
OVERWRITE_DENIALS: Final = (
    ACCESS_DENIED,
    ErrorResponse(403, "ObjectLockedByBucketPolicy"),
    ErrorResponse(409, "FileAlreadyExists"),
    ErrorResponse(412, "PreconditionFailed"),
)
TRANSIENT_ERRORS: Final = (
    ErrorResponse(0),
    ErrorResponse(400, "RequestTimeout"),
    ErrorResponse(408),
    ErrorResponse(429),
    ErrorResponse(500, "InternalError"),
    ErrorResponse(503, "SlowDown"),
    ErrorResponse(520),
)
_LASTING_ERRORS: Final = (
    ACCESS_DENIED,
    ErrorResponse(400, "ExpiredToken"),
    ErrorResponse(401, "Unauthorized"),
    ErrorResponse(403),
    ErrorResponse(403, "InvalidAccessKeyId"),
    ErrorResponse(403, "transaction cap exceeded"),
    ErrorResponse(404, "NoSuchBucket"),
    ErrorResponse(404, "NoSuchKey"),
    ErrorResponse(501, "NotImplemented"),
    ErrorResponse(507),
)


def draw_error_response(random: Random) -> ErrorResponse:
    """Return a known error, or any status with any code."""
    known = (*TRANSIENT_ERRORS, *_LASTING_ERRORS)
    if random.random() < 0.7:
        return random.choice(known)
    code = random.choice(("", "NeverHeardOf", random.choice(known).code))
    return ErrorResponse(random.randrange(400, 600), code)


@dataclass(frozen=True, slots=True)
class RequestFaults:
    """How the requests to a bucket fail. The default is that none does.

    Attributes:
        responses: The errors, of which each failing request gets one.
        rate: The share of the requests that fail.
        late_rate: The share of the failing requests that take effect first.
        operations: The prefix of the names of the operations that can fail.
        spares_retries: Whether the next attempt after a failure always succeeds.
    """

    responses: Sequence[ErrorResponse] = ()
    rate: float = 0.0
    late_rate: float = 0.0
    operations: str = ""
    spares_retries: bool = False


class SimulatedBucket:
    """A bucket without versions. With `overwrite_denial`, each name can be written only once."""

    def __init__(
        self, name: str, seed: str, clock: Clock, overwrite_denial: ErrorResponse | None
    ) -> None:
        self.name = name
        self.faults = RequestFaults()
        self.failed_requests = 0
        self._seed = seed
        self._clock = clock
        self._overwrite_denial = overwrite_denial
        self._objects: dict[str, tuple[bytes, dict[str, Any]]] = {}
        self._attempts = Counter[str]()
        self._just_failed = set[str]()
        self._lock = threading.Lock()

    def open(self, *, is_write_only: bool = False) -> Location:
        """Return the destination as the holder of a full or write-only key sees it."""
        client = _BotoClient(partial(self._handle_request, is_write_only=is_write_only))
        storages = []
        for prefix in ("", CHANGES):
            config = Storage(
                "s3",
                self.name,
                bucket=self.name,
                prefix=prefix,
                access_key_id="key",
                secret_access_key=Secret("secret"),
            )
            storage = S3Storage(config, _RETRY_POLICY)
            storage._cached_client = S3Client(config, _RETRY_POLICY)
            vars(storage._cached_client)["_create_client"] = lambda *_: client
            storages.append(storage)
        snapshots, segments = storages
        return Location(snapshots, segments)

    def _handle_request(self, operation: str, *, is_write_only: bool, **request: Any) -> object:
        with self._lock:
            error, is_late = self._draw_fault(operation, request)
            if error is not None and not is_late:
                raise error.build_exception(operation)
            result: object = ACCESS_DENIED
            if operation == "put_object" or not is_write_only:
                result = getattr(self, f"_{operation}")(request)
            result = error or result
        if isinstance(result, ErrorResponse):
            raise result.build_exception(operation)
        return result

    def _draw_fault(
        self, operation: str, request: dict[str, Any]
    ) -> tuple[ErrorResponse | None, bool]:
        """Return a request's error, and whether it takes effect first.

        The result depends neither on the order of threads nor on the random part of a name.
        """
        faults = self.faults
        if not faults.rate or not operation.startswith(faults.operations):
            return None, False
        target = f"{operation} {request.get('Key', request.get('Prefix'))}"
        if faults.spares_retries and target in self._just_failed:
            self._just_failed.remove(target)
            return None, False
        stable_target = _RANDOM_SUFFIX.sub("", target)
        self._attempts[stable_target] += 1
        random = Random(f"{self._seed} {stable_target} {self._attempts[stable_target]}")
        if random.random() >= faults.rate:
            return None, False
        self.failed_requests += 1
        self._just_failed.add(target)
        return random.choice(faults.responses), random.random() < faults.late_rate

    def _put_object(self, request: dict[str, Any]) -> object:
        if self._overwrite_denial is not None and request["Key"] in self._objects:
            return self._overwrite_denial
        data = request["Body"].read()
        modified = datetime.fromtimestamp(self._clock.time_ms() / 1000, UTC)
        head = {"ContentLength": len(data), "LastModified": modified, "ETag": "tag"}
        self._objects[request["Key"]] = data, head | {"Metadata": request["Metadata"]}
        return {"ETag": head["ETag"]}

    def _head_object(self, request: dict[str, Any]) -> object:
        stored = self._objects.get(request["Key"])
        return ErrorResponse(404) if stored is None else stored[1]

    def _get_object(self, request: dict[str, Any]) -> object:
        if request["Key"] not in self._objects:
            return ErrorResponse(404, "NoSuchKey")
        data, head = self._objects[request["Key"]]
        first, last = request.get("Range", "bytes=0-").removeprefix("bytes=").split("-")
        data = data[int(first) : int(last) + 1 if last else None]
        return head | {"Body": StreamingBody(io.BytesIO(data), len(data))}

    def _delete_object(self, request: dict[str, Any]) -> object:
        self._objects.pop(request["Key"], None)
        return {}

    def _list_objects_v2(self, request: dict[str, Any]) -> object:
        prefix = request["Prefix"]
        entries = [
            {"Key": key, "Size": len(data), "LastModified": head["LastModified"]}
            for key, (data, head) in sorted(self._objects.items())
            if key.startswith(prefix) and "/" not in key.removeprefix(prefix)
        ]
        return {"Contents": entries, "IsTruncated": False}

    def _list_nothing(self, _request: dict[str, Any]) -> object:
        return {"IsTruncated": False}

    _list_object_versions = _list_multipart_uploads = _get_bucket_versioning = _list_nothing


class _BotoClient:
    """The part of boto3's client that the adapter uses."""

    exceptions = SimpleNamespace(ClientError=boto.ClientError)
    meta = SimpleNamespace(endpoint_url=_ENDPOINT)

    def __init__(self, handle_request: Callable[..., object]) -> None:
        self._handle_request = handle_request

    def __getattr__(self, operation: str) -> Callable[..., object]:
        return partial(self._handle_request, operation)
