"""A bucket, or the part of one below a prefix, as a destination. boto3 is loaded when the first
call is made."""

from __future__ import annotations

import hashlib
import threading
from collections.abc import Iterator, Mapping
from contextlib import closing, contextmanager
from datetime import datetime
from pathlib import Path
from typing import TYPE_CHECKING, Any, BinaryIO, Final

from ...config.model import Storage
from ...errors import ObjectMissing, StorageDenied, StorageError, StorageUnavailable
from ..names import VERSION
from ..object_metadata import DIGEST
from .base import Head, Listed, Progress, check_object_name, is_object_name, no_progress
from .s3_errors import Patience

if TYPE_CHECKING:
    from .s3_client import Client

PATIENCE: Final = Patience()
_CHUNK_BYTES: Final = 1 << 20
_FOREVER_MS: Final = 253_402_300_799_000  # the end of the year 9999: a legal hold has no end


class S3Storage:
    """The objects below `prefix` in a bucket; see base.Storage."""

    def __init__(self, config: Storage, patience: Patience = PATIENCE) -> None:
        self.name = config.name
        self._config = config
        self._patience = patience
        self._lock = threading.Lock()
        self._made: Client | None = None

    @property
    def _client(self) -> Client:
        from .s3_client import Client

        with self._lock:
            if self._made is None:
                self._made = Client(self._config, self._patience)
            return self._made

    def put(
        self,
        name: str,
        source: Path,
        metadata: Mapping[str, str],
        progress: Progress = no_progress,
    ) -> None:
        """See base.Storage. An upload of that name that was cut off goes on."""
        from .s3_upload import Upload

        check_object_name(name)
        options = self._options(metadata)
        with self._understood():
            Upload(self._client, self._config.prefix, name, options, progress).run(source)

    def put_bytes(self, name: str, data: bytes) -> None:
        """See base.Storage."""
        from .s3_upload import Upload

        check_object_name(name)
        options = self._options({DIGEST: hashlib.sha256(data).hexdigest()})
        with self._understood():
            Upload(self._client, self._config.prefix, name, options, no_progress).run_once(data)

    def _options(self, metadata: Mapping[str, str]) -> dict[str, object]:
        """What is said with each new object, in the words of put_object."""
        options: dict[str, object] = {"Metadata": dict(metadata)}
        if self._config.server_side_encryption:
            options["ServerSideEncryption"] = self._config.server_side_encryption
        if self._config.kms_key_id:
            options["SSEKMSKeyId"] = self._config.kms_key_id
        return options

    def get(self, name: str, sink: BinaryIO, progress: Progress = no_progress) -> None:
        """See base.Storage. After a cut it goes on behind the last byte that came."""
        key = self._key(name)
        done, tag = 0, ""

        def fetch(client: Any) -> None:
            nonlocal done, tag
            rest = {"Range": f"bytes={done}-", "IfMatch": tag} if done else {}
            answer = client.get_object(Bucket=self._config.bucket, **key, **rest)
            tag = answer["ETag"]
            for chunk in answer["Body"].iter_chunks(_CHUNK_BYTES):
                sink.write(chunk)
                done += len(chunk)
                progress(len(chunk))

        with self._understood():
            self._client.attempt("get_object", key, fetch)

    def read_start(self, name: str, size_bytes: int) -> bytes:
        """See base.Storage. A server that ignores the range is cut off after those bytes."""
        key = self._key(name)

        def fetch(client: Any) -> bytes:
            wanted = f"bytes=0-{size_bytes - 1}"
            try:
                body = client.get_object(Bucket=self._config.bucket, Range=wanted, **key)["Body"]
            except client.exceptions.ClientError as error:
                if error.response.get("Error", {}).get("Code") == "InvalidRange":
                    return b""  # an empty object has no first byte
                raise
            data = b""
            with closing(body):
                for chunk in body.iter_chunks(size_bytes + 1):
                    data += chunk
                    if len(data) > size_bytes:
                        break
            return data[:size_bytes]

        with self._understood():
            return self._client.attempt("get_object", key, fetch)

    def head(self, name: str) -> Head:
        """See base.Storage."""
        key = self._key(name)
        with self._understood():
            try:
                answer = self._client.call("head_object", **key)
            except ObjectMissing:
                # A HEAD does not say whether the bucket is missing. Not by head_bucket: a key that
                # is limited to the prefix may not ask for the bucket.
                self._client.call("list_objects_v2", Prefix=self._config.prefix, MaxKeys=1)
                raise
            except StorageDenied as denied:
                raise self._explain_denial(key) or denied from None
            version = answer.get("VersionId", "null")
            return Head(
                answer["ContentLength"],
                _ms(answer["LastModified"]),
                {key.lower(): value for key, value in answer["Metadata"].items()},
                _locked_until_ms(answer),
                None if version == "null" else version,
            )

    def _explain_denial(self, key: Mapping[str, str]) -> StorageDenied | None:
        """Return the error for a GET of the object, if it is denied too. The response to a HEAD has
        no body, so only a GET can say that the cause is a spending cap, for example."""
        try:
            self._client.call("get_object", Range="bytes=0-0", **key)["Body"].close()
        except StorageDenied as denied:
            return denied
        except StorageError:
            return None
        return None

    def has_versions(self) -> bool | None:
        """See base.Storage. Many servers do not know the question, or do not let everybody ask."""
        try:
            with self._understood():
                return bool(self._client.call("get_bucket_versioning").get("Status") == "Enabled")
        except StorageError:
            return None

    def sees_locks(self, name: str) -> bool | None:
        """See base.Storage. Without the rights to see them a HEAD says nothing of locks, and a
        deletion hides what is locked."""
        key, sees_all = self._key(name), True
        with self._understood():
            for operation in ("get_object_retention", "get_object_legal_hold"):
                try:
                    self._client.call(operation, **key)
                except ObjectMissing:
                    continue  # it is not locked so
                except StorageDenied:
                    sees_all = False
            if sees_all:
                return True
            try:
                self._client.call("get_object_lock_configuration")
            except ObjectMissing:
                return True  # the bucket locks nothing
            except StorageDenied:
                return None
        return False

    def list(self, after: str = "") -> Iterator[Listed]:
        """See base.Storage. Not every store knows StartAfter."""
        listed = self._below(self._listed_prefix(), after)
        return (each for each in listed if each.name > after)

    def _listed_prefix(self) -> str:
        """The prefix by which listings know what is stored. MinIO drops slashes at the start of a
        key when it stores, reads and deletes, and not when it lists: below `/x/` it has nothing."""
        typed = self._config.prefix
        bare = typed.lstrip("/")
        if bare == typed:
            return typed
        try:
            if any(self._below(typed)):
                return typed
        except StorageDenied:  # it refuses to list two slashes
            return bare
        found = next(self._below(bare), None)
        try:
            if found is not None and self.head(found.name):
                return bare
        except ObjectMissing:  # another store, where the two prefixes are two places
            pass
        return typed

    def _below(self, prefix: str, after: str = "") -> Iterator[Listed]:
        page = {"Prefix": prefix, "Delimiter": "/"}
        if after:
            page["StartAfter"] = prefix + after
        more = True
        while more:
            with self._understood():
                answer = self._client.call("list_objects_v2", **page)
                found = [
                    Listed(o["Key"].removeprefix(prefix), o["Size"], _ms(o["LastModified"]))
                    for o in answer.get("Contents", [])
                ]
                if more := answer["IsTruncated"]:
                    last, following = page.get("ContinuationToken"), answer["NextContinuationToken"]
                    if following == last:
                        raise ValueError("the listing has no end")
                    page["ContinuationToken"] = following
            yield from (listed for listed in found if is_object_name(listed.name))

    def former(self, after: str = "") -> Iterator[Listed]:
        """See base.Storage."""
        prefix, more = self._listed_prefix(), True
        page = {"KeyMarker": prefix + after} if after else {}
        while more:
            with self._understood():
                asked = {"Prefix": prefix, "Delimiter": "/", **page}
                try:
                    answer = self._client.call("list_object_versions", **asked)
                except ObjectMissing:
                    return  # the store does not know versions
                found = [
                    Listed(
                        each["Key"].removeprefix(prefix) + VERSION + each["VersionId"],
                        each["Size"],
                        _ms(each["LastModified"]),
                    )
                    for each in answer.get("Versions", [])
                    if not each["IsLatest"] and is_object_name(each["Key"].removeprefix(prefix))
                ]
                if more := answer["IsTruncated"]:
                    last, markers = page, ("KeyMarker", "VersionIdMarker")
                    page = {n: answer[f"Next{n}"] for n in markers if answer.get(f"Next{n}")}
                    if page == last:
                        raise ValueError("the listing has no end")
            yield from (listed for listed in found if listed.name > after)

    def delete(self, name: str) -> None:
        """See base.Storage. In a bucket with versions it hides the object, as S3 does; a version is
        gone for good."""
        key = self._key(name)
        with self._understood():
            self._client.call("delete_object", **key)

    @contextmanager
    def _understood(self) -> Iterator[None]:
        """Turns an answer that boto3 or we cannot read into a refusal: other destinations may be
        well."""
        try:
            yield
        except (KeyError, ValueError, RecursionError) as error:  # the last: it redirects for ever
            text = f"{self.name}: the server does not answer as S3 does: {error!r:.200}"
            raise StorageUnavailable(text, hint="check endpoint_url and the proxy") from error

    def _key(self, name: str) -> dict[str, str]:
        """How requests name an object, or a version of it."""
        bare, _, version = name.partition(VERSION)
        key = {"Key": self._config.prefix + check_object_name(bare)}
        return {**key, "VersionId": version} if version else key


def _ms(time: datetime) -> int:
    return int(time.timestamp() * 1000)


def _locked_until_ms(answer: Mapping[str, Any]) -> int | None:
    if answer.get("ObjectLockLegalHoldStatus") == "ON":
        return _FOREVER_MS
    until = answer.get("ObjectLockRetainUntilDate")
    return None if until is None else _ms(until)
