"""Uploads to S3 that go on where they were cut off, also in another process.

A file above PART_BYTES travels in parts of equal size. What arrived stays at the server until the
upload is complete or dropped; a part counts as arrived when the server has the MD5 of our bytes.

boto3's own uploads cannot do that, have no Content-MD5 for a part, and choose how many travel at
once. Nothing is written down here: the server knows its parts.
"""

from __future__ import annotations

import os
import threading
from base64 import b64encode
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from hashlib import md5
from pathlib import Path
from typing import Any, Final, cast

from ...base.files import faults
from ...errors import (
    FileFault,
    Interrupted,
    ObjectMissing,
    StorageDenied,
    StorageError,
    StorageUnavailable,
)
from ..names import parse_name
from ..object_metadata import DIGEST
from .base import Progress
from .s3_client import Body, Client

PART_BYTES: Final = 8 << 20  # S3 wants 5 MiB or more
_PARTS: Final = 10_000
_STARTS_MAX: Final = 3  # a server may forget an upload while it is under way
_ABANDONED: Final = timedelta(days=7)


@dataclass(frozen=True, slots=True)
class _File:
    """The open file that is sent, and the size of its parts; read by many threads."""

    path: Path
    fd: int
    size_bytes: int

    @property
    def part_bytes(self) -> int:
        """Equal for all parts but the last: some stores refuse anything else."""
        return max(PART_BYTES, -(-self.size_bytes // _PARTS))

    def part(self, number: int) -> bytes:
        """The bytes of a part, from 1."""
        offset = (number - 1) * self.part_bytes
        wanted = min(self.part_bytes, self.size_bytes - offset)
        data = os.pread(self.fd, wanted, offset)
        if len(data) < wanted:
            raise FileFault(f"{self.path} became shorter while it was sent")
        return data


class Upload:
    """One upload to the object PREFIX + NAME. `options`: metadata and encryption, in the words of
    put_object. `progress` hears of each byte once, from one thread at a time."""

    def __init__(
        self,
        client: Client,
        prefix: str,
        name: str,
        options: Mapping[str, object],
        progress: Progress,
    ) -> None:
        self._client = client
        self._prefix = prefix
        self._name = name
        self._options = options
        self._progress = progress
        self._lock = threading.Lock()
        self._left_bytes = 0
        self._errors: list[BaseException] = []  # the first one ends the other parts

    def run(self, source: Path) -> None:
        """Returns when the object is there."""
        with faults(source), source.open("rb") as opened:
            file = _File(source, opened.fileno(), os.fstat(opened.fileno()).st_size)
            self._left_bytes = file.size_bytes
            self._drop_abandoned()
            with self._unless_arrived(file.size_bytes):
                self._send(file)

    def run_once(self, data: bytes) -> None:
        """The same for a small object, with one request."""
        self._left_bytes = len(data)
        with self._unless_arrived(len(data)):
            self._put(data)

    def _send(self, file: _File) -> None:
        if file.size_bytes <= PART_BYTES:
            self._put(file.part(1))
            return
        upload_id, stored = self._cut_off()
        for _ in range(_STARTS_MAX):
            try:
                self._in_parts(file, upload_id or self._new(), stored)
                return
            except ObjectMissing:  # the upload ended, or the server dropped it with all its parts
                if self._has_arrived(file.size_bytes):
                    return
                upload_id, stored = None, {}
        raise StorageUnavailable(f"{self._name}: the upload was dropped {_STARTS_MAX} times")

    def _put(self, data: bytes) -> None:
        self._call("put_object", **self._body(data), **self._options)

    @contextmanager
    def _unless_arrived(self, size_bytes: int) -> Iterator[None]:
        """A refusal is none when the object is there: the store takes nothing twice, and its
        answer was lost."""
        try:
            yield
        except StorageDenied:
            if not self._has_arrived(size_bytes):
                raise

    def _has_arrived(self, size_bytes: int) -> bool:
        """Whether the object is there as it is sent now, by its size and digest."""
        metadata = cast("Mapping[str, str]", self._options["Metadata"])
        try:
            head = self._call("head_object")
        except StorageError:
            return False
        found = {key.lower(): value for key, value in head["Metadata"].items()}
        return (
            DIGEST in metadata
            and found.get(DIGEST) == metadata[DIGEST]
            and head["ContentLength"] == size_bytes
        )

    def _new(self) -> str:
        return str(self._call("create_multipart_upload", **self._options)["UploadId"])

    def _in_parts(self, file: _File, upload_id: str, stored: Mapping[int, str]) -> None:
        def send(number: int) -> dict[str, object]:
            data = file.part(number)
            tag = stored.get(number)
            if tag is not None and tag.strip('"') == md5(data, usedforsecurity=False).hexdigest():
                self._tell(len(data))
            else:
                part = {"UploadId": upload_id, "PartNumber": number, **self._body(data)}
                tag = self._call("upload_part", **part)["ETag"]
            return {"PartNumber": number, "ETag": tag}

        count = -(-file.size_bytes // file.part_bytes)
        self._errors = []
        parts = _sent(send, count, self._client.connections, self._errors)
        self._call(
            "complete_multipart_upload", UploadId=upload_id, MultipartUpload={"Parts": parts}
        )

    def _cut_off(self) -> tuple[str | None, dict[int, str]]:
        """An upload of this object that did not end, and the tags of its parts by number."""
        key = self._prefix + self._name
        try:
            # By its full key: MinIO lists an upload for no other prefix.
            found = [u["UploadId"] for u in self._unfinished(key) if u["Key"] == key]
            return (found[-1], self._stored(found[-1])) if found else (None, {})
        except (StorageDenied, ObjectMissing):
            return None, {}  # who may only write starts anew

    def _drop_abandoned(self) -> None:
        """Drops uploads of this cluster that nobody went on with. Where that is not allowed, and at
        stores that do not show them, the bucket's own rules tidy up."""
        try:
            for upload in self._unfinished(self._prefix):
                if self._is_abandoned(upload):
                    key, upload_id = upload["Key"], upload["UploadId"]
                    self._client.call("abort_multipart_upload", Key=key, UploadId=upload_id)
        except (StorageDenied, ObjectMissing):
            return

    def _unfinished(self, prefix: str) -> Iterator[Mapping[str, Any]]:
        """Every upload below a prefix that did not end, also of others."""
        after, more = None, dict[str, object]()
        while more != after:  # a store that does not know the markers gives its first page for ever
            after = more
            listed = self._client.call("list_multipart_uploads", Prefix=prefix, **after)
            yield from listed.get("Uploads", [])
            if listed.get("IsTruncated"):
                names = ("KeyMarker", "UploadIdMarker")
                more = {name: listed[f"Next{name}"] for name in names if listed.get(f"Next{name}")}

    def _stored(self, upload_id: str) -> dict[int, str]:
        stored: dict[int, str] = {}
        while True:
            after = max(stored, default=0)
            listed = self._call("list_parts", UploadId=upload_id, PartNumberMarker=after)
            stored |= {part["PartNumber"]: part["ETag"] for part in listed.get("Parts", [])}
            if not listed.get("IsTruncated"):
                return stored

    def _is_abandoned(self, upload: Mapping[str, Any]) -> bool:
        ours, other = parse_name(self._name), parse_name(upload["Key"].removeprefix(self._prefix))
        same_cluster = ours and other and ours.cluster_id == other.cluster_id
        return bool(same_cluster) and datetime.now(UTC) - upload["Initiated"] > _ABANDONED

    def _call(self, operation: str, **parameters: object) -> dict[str, Any]:
        return self._client.call(operation, Key=self._prefix + self._name, **parameters)

    def _body(self, data: bytes) -> dict[str, object]:
        digest = md5(data, usedforsecurity=False).digest()
        return {"Body": Body(data, self._tell), "ContentMD5": b64encode(digest).decode()}

    def _tell(self, sent_bytes: int) -> None:
        if self._errors:
            raise Interrupted("another part of the upload failed")
        with self._lock:  # a part that was sent twice counts once
            new = min(sent_bytes, self._left_bytes)
            self._left_bytes -= new
            self._progress(new)


def _sent(
    send: Callable[[int], dict[str, object]], count: int, at_once: int, errors: list[BaseException]
) -> list[object]:
    """What `send` gives for each part from 1 to `count`; the first of `errors` ends it.

    In daemon threads: Python waits for those of concurrent.futures when a process ends, and a
    server that is silent for a minute would hold a node's shutdown for as long.
    """
    numbers, lock = iter(range(1, count + 1)), threading.Lock()
    parts: dict[int, dict[str, object]] = {}

    def work() -> None:
        while not errors:
            with lock:
                number = next(numbers, None)
            if number is None:
                return
            try:
                parts[number] = send(number)
            except BaseException as error:  # noqa: BLE001 – raised below, for the caller
                errors.append(error)

    threads = [threading.Thread(target=work, name="upload", daemon=True) for _ in range(at_once)]
    for thread in threads:
        thread.start()
    try:
        for thread in threads:
            thread.join()
    except KeyboardInterrupt as error:
        errors.append(error)  # the file is closed now: nobody may read on
    if errors:
        raise errors[0]
    return [parts[number] for number in sorted(parts)]
