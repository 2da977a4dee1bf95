"""A backup destination in an S3-compatible bucket. boto3 is imported on the first request."""

from __future__ import annotations

import hashlib
import threading
from collections.abc import Iterator, Mapping
from contextlib import closing, contextmanager, suppress
from datetime import datetime
from functools import partial
from importlib import import_module
from pathlib import Path
from typing import TYPE_CHECKING, Any, BinaryIO, Final

from ...config.model import Storage
from ...config.s3_providers import is_backblaze
from ...errors import (
    ObjectMissing,
    PermissionMissing,
    StorageDenied,
    StorageError,
    StorageUnavailable,
)
from ..naming.names import VERSION_SEPARATOR
from ..naming.object_metadata import DIGEST
from .base import (
    ListedObject,
    ObjectHead,
    ProgressCallback,
    check_object_name,
    is_object_name,
    no_progress,
)
from .s3_errors import S3RetryPolicy
from .sent_bytes import record_sent_bytes

if TYPE_CHECKING:
    from .s3_client import S3Client
    from .s3_upload import PutOptions

DEFAULT_RETRY_POLICY: Final = S3RetryPolicy()
_CHUNK_BYTES: Final = 1 << 16  # A slow link must deliver this much before the watchdog gives up.
# A legal hold has no end, so use the end of the year 9999.
_FOREVER_MS: Final = 253_402_300_799_000


class S3Storage:
    """A `BackupStorage` for the objects under a prefix in an S3-compatible bucket."""

    def __init__(self, config: Storage, retry_policy: S3RetryPolicy = DEFAULT_RETRY_POLICY) -> None:
        self.name = config.name
        self._config = config
        self._retry_policy = retry_policy
        self._lock = threading.Lock()
        self._cached_client: S3Client | None = None
        # boto3 needs this module, which cannot be imported once the main thread has ended. A script
        # that closes its node in an `atexit` function may send its first request only then.
        with suppress(RuntimeError):
            import_module("concurrent.futures.thread")

    @property
    def _client(self) -> S3Client:
        from .s3_client import get_shared_client

        with self._lock:
            if self._cached_client is None:
                self._cached_client = get_shared_client(self._config, self._retry_policy)
            return self._cached_client

    def put(
        self,
        name: str,
        source: Path,
        metadata: Mapping[str, str],
        progress: ProgressCallback = no_progress,
    ) -> None:
        """Upload a file, resuming an interrupted multipart upload of the same name."""
        from .s3_upload import Upload

        check_object_name(name)
        options = self._build_put_options(metadata)
        with self._translate_invalid_responses():
            Upload(self._client, self._config.prefix, name, options, progress).run(source)

    def put_bytes(self, name: str, data: bytes | memoryview) -> None:
        """Upload a small object in one request, with its SHA-256 as metadata."""
        from .s3_upload import Upload

        check_object_name(name)
        options = self._build_put_options({DIGEST: hashlib.sha256(data).hexdigest()})
        progress = partial(record_sent_bytes, self.name)
        with self._translate_invalid_responses():
            Upload(self._client, self._config.prefix, name, options, progress).upload_bytes(data)

    def _build_put_options(self, metadata: Mapping[str, str]) -> PutOptions:
        options: PutOptions = {"Metadata": dict(metadata)}
        if self._config.server_side_encryption:
            options["ServerSideEncryption"] = self._config.server_side_encryption
        if self._config.kms_key_id:
            options["SSEKMSKeyId"] = self._config.kms_key_id
        return options

    def get(self, name: str, sink: BinaryIO, progress: ProgressCallback = no_progress) -> None:
        """Download an object into `sink`, resuming after the last byte if the connection breaks."""
        key = self._build_object_key_parameters(name)
        received_bytes = 0
        etag = ""

        def download_remainder(client: Any) -> None:
            nonlocal received_bytes, etag
            rest = {"Range": f"bytes={received_bytes}-", "IfMatch": etag} if received_bytes else {}
            response = client.get_object(Bucket=self._config.bucket, **key, **rest)
            etag = response["ETag"]
            for chunk in response["Body"].iter_chunks(_CHUNK_BYTES):
                sink.write(chunk)
                received_bytes += len(chunk)
                progress(len(chunk))

        with self._translate_invalid_responses():
            self._client.call_with_retries("get_object", key, download_remainder)

    def read_start(self, name: str, size_bytes: int) -> bytes:
        """Return the first bytes of an object, stopping early if the server ignores the range."""
        key = self._build_object_key_parameters(name)

        def download_range(client: Any) -> bytes:
            wanted = f"bytes=0-{size_bytes - 1}"
            try:
                body = client.get_object(Bucket=self._config.bucket, Range=wanted, **key)["Body"]
            except client.exceptions.ClientError as error:
                if error.response.get("Error", {}).get("Code") == "InvalidRange":
                    return b""  # An empty object has no first byte.
                raise
            data = b""
            with closing(body):
                for chunk in body.iter_chunks(size_bytes + 1):
                    data += chunk
                    if len(data) > size_bytes:
                        break
            return data[:size_bytes]

        with self._translate_invalid_responses():
            return self._client.call_with_retries("get_object", key, download_range)

    def head(self, name: str) -> ObjectHead:
        """Return an object's size, modification time, metadata, lock and version id."""
        key = self._build_object_key_parameters(name)
        with self._translate_invalid_responses():
            try:
                response = self._send_head_request(key)
            except ObjectMissing:
                self._check_bucket_exists()
                raise
            version = response.get("VersionId", "null")
            return ObjectHead(
                response["ContentLength"],
                _to_unix_ms(response["LastModified"]),
                {key.lower(): value for key, value in response["Metadata"].items()},
                _parse_object_lock_end_ms(response),
                None if version == "null" else version,
            )

    def _send_head_request(self, key: Mapping[str, str]) -> dict[str, Any]:
        try:
            return self._client.call("head_object", **key)
        except StorageDenied as denied:
            if reason := self._fetch_denial_reason_with_get(key):
                raise reason from None
            if isinstance(denied, PermissionMissing):
                raise
        # The GET was not denied, so the bare status stood for a transient error such as a timeout.
        return self._client.call("head_object", **key)

    def _check_bucket_exists(self) -> None:
        """Raise StorageError unless the bucket can be listed.

        A HEAD response does not say whether the object or the bucket is missing, and a proxy whose
        server is down may answer every request with 404. A key that is limited to the prefix may
        not call head_bucket.
        """
        try:
            self._client.call("list_objects_v2", Prefix=self._config.prefix, MaxKeys=1)
        except ObjectMissing as error:
            text = f"{self.name}: the server answers a listing of the bucket with 404"
            hint = error.hint or "check endpoint_url and the proxy"
            raise StorageUnavailable(text, hint=hint) from error

    def _fetch_denial_reason_with_get(self, key: Mapping[str, str]) -> StorageDenied | None:
        """Return the error for a GET of the object, if that is denied too.

        A HEAD response has no body, so only a GET can reveal a cause such as a spending cap.
        Raises StorageUnavailable if that fails, because the cause is then unknown.
        """
        try:
            self._client.call("get_object", Range="bytes=0-0", **key)["Body"].close()
        except StorageDenied as denied:
            return denied
        except ObjectMissing:
            return None
        return None

    def has_versions(self) -> bool | None:
        """Return whether bucket versioning is enabled, or None if the server will not say."""
        try:
            with self._translate_invalid_responses():
                return bool(self._client.call("get_bucket_versioning").get("Status") == "Enabled")
        except StorageError:
            return None

    def is_at_backblaze(self) -> bool:
        """Return whether the bucket is at B2, even if only an AWS variable or profile says so."""
        return is_backblaze(self._config.provider, self._client.find_endpoint_url())

    def can_read_locks(self, name: str) -> bool | None:
        """Return whether the credentials can read object locks, or None if that is unknown.

        Without those permissions, a HEAD response omits the lock, and deleting a locked object
        hides it behind a delete marker.
        """
        key = self._build_object_key_parameters(name)
        sees_all = True
        with self._translate_invalid_responses():
            for operation in ("get_object_retention", "get_object_legal_hold"):
                try:
                    self._client.call(operation, **key)
                except ObjectMissing:
                    continue  # The object has no lock of this type.
                except StorageDenied:
                    sees_all = False
            if sees_all:
                return True
            try:
                self._client.call("get_object_lock_configuration")
            except ObjectMissing:
                return True  # The bucket does not use object locks.
            except StorageDenied:
                return None
        return False

    def list(self, after: str = "") -> Iterator[ListedObject]:
        """Yield the objects after `after`, filtering locally for stores that ignore StartAfter."""
        listed = self._list_objects_under_prefix(self._find_listing_prefix(), after)
        return (entry for entry in listed if entry.name > after)

    def _find_listing_prefix(self) -> str:
        """Return the prefix under which listings show the stored objects.

        MinIO strips leading slashes from a key when it stores, reads or deletes an object, but not
        when it lists, so a listing of `/x/` is empty.
        """
        configured = self._config.prefix
        bare = configured.lstrip("/")
        if bare == configured:
            return configured
        try:
            if any(self._list_objects_under_prefix(configured)):
                return configured
        except StorageDenied:
            if "//" not in configured:  # Any other prefix could be listed as empty by mistake.
                raise
            return bare  # The store refuses to list a prefix with two slashes.
        first = next(self._list_objects_under_prefix(bare), None)
        try:
            if first is not None and self.head(first.name):
                return bare
        except ObjectMissing:  # In this store, the two prefixes are separate locations.
            pass
        return configured

    def _list_objects_under_prefix(self, prefix: str, after: str = "") -> Iterator[ListedObject]:
        page = {"Prefix": prefix, "Delimiter": "/"}
        if after:
            page["StartAfter"] = prefix + after
        is_truncated = True
        while is_truncated:
            with self._translate_invalid_responses():
                response = self._client.call("list_objects_v2", **page)
                entries = [
                    ListedObject(
                        o["Key"].removeprefix(prefix), o["Size"], _to_unix_ms(o["LastModified"])
                    )
                    for o in response.get("Contents", [])
                ]
                if is_truncated := response["IsTruncated"]:
                    last = page.get("ContinuationToken")
                    next_token = response["NextContinuationToken"]
                    if next_token == last:
                        raise ValueError("the listing repeats the same page")
                    page["ContinuationToken"] = next_token
            yield from (listed for listed in entries if is_object_name(listed.name))

    def list_versions(self, after: str = "") -> Iterator[ListedObject]:
        """Yield the noncurrent object versions whose names sort after `after`."""
        prefix = self._find_listing_prefix()
        is_truncated = True
        page = {"KeyMarker": prefix + after} if after else {}
        while is_truncated:
            with self._translate_invalid_responses():
                parameters = {"Prefix": prefix, "Delimiter": "/", **page}
                try:
                    response = self._client.call("list_object_versions", **parameters)
                except ObjectMissing:
                    return  # The store does not support versions.
                self._check_version_ids(response)
                entries = [
                    ListedObject(
                        entry["Key"].removeprefix(prefix) + VERSION_SEPARATOR + entry["VersionId"],
                        entry["Size"],
                        _to_unix_ms(entry["LastModified"]),
                    )
                    for entry in response.get("Versions", [])
                    if not entry["IsLatest"] and is_object_name(entry["Key"].removeprefix(prefix))
                ]
                if is_truncated := response["IsTruncated"]:
                    last = page
                    markers = ("KeyMarker", "VersionIdMarker")
                    page = {n: response[f"Next{n}"] for n in markers if response.get(f"Next{n}")}
                    if page == last:
                        raise ValueError("the listing repeats the same page")
            yield from (listed for listed in entries if listed.name > after)

    def _check_version_ids(self, response: Mapping[str, Any]) -> None:
        """Refuse a listing whose versions cannot be named. Google gives a Generation instead."""
        has_no_marker = response["IsTruncated"] and not response.get("NextKeyMarker")
        unnamed = (entry for entry in response.get("Versions", []) if not entry.get("VersionId"))
        if any(has_no_marker or not entry["IsLatest"] for entry in unnamed):
            raise StorageUnavailable(
                f"{self.name}: the store lists versions without a VersionId, as Google Cloud "
                "Storage does, so HeroCtl can neither read nor delete them",
                hint="restore or delete the former versions with the provider's own tools",
            )

    def delete(self, name: str) -> None:
        """Delete an object or version.

        In a versioned bucket, deleting an object only hides it. Deleting a version is permanent.
        """
        key = self._build_object_key_parameters(name)
        with self._translate_invalid_responses():
            self._client.call("delete_object", **key)

    @contextmanager
    def _translate_invalid_responses(self) -> Iterator[None]:
        """Convert a malformed response into StorageUnavailable for this destination alone."""
        try:
            yield
        # Deeply nested XML causes the RecursionError.
        except (KeyError, ValueError, RecursionError) as error:
            problem = f"it has no {error}" if isinstance(error, KeyError) else repr(error)
            text = f"{self.name}: the server sent an invalid S3 response: {problem:.200}"
            raise StorageUnavailable(text, hint="check endpoint_url and the proxy") from error

    def _build_object_key_parameters(self, name: str) -> dict[str, str]:
        bare, _, version = name.partition(VERSION_SEPARATOR)
        key = {"Key": self._config.prefix + check_object_name(bare)}
        return {**key, "VersionId": version} if version else key


def _to_unix_ms(time: datetime) -> int:
    return int(time.timestamp() * 1000)


def _parse_object_lock_end_ms(response: Mapping[str, Any]) -> int | None:
    if response.get("ObjectLockLegalHoldStatus") == "ON":
        return _FOREVER_MS
    until = response.get("ObjectLockRetainUntilDate")
    return None if until is None else _to_unix_ms(until)
