"""Archives at a destination by the names that people type, and their bytes, checked, in a file."""

from __future__ import annotations

import hashlib
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final

from ...base.files import faults
from ...catalogue.backup_records import LOCAL
from ...config import model
from ...config.s3_providers import check_bucket
from ...errors import Damaged, ObjectMissing, StorageError, UsageError
from ..names import VERSION, parse_name
from ..object_metadata import DIGEST, is_called
from .base import Head, Progress, Storage, no_progress

_S3: Final = "s3://"


@dataclass(frozen=True, slots=True)
class Source:
    """An object, and the destination where it is."""

    storage: model.Storage
    name: str


def own_folder(node: str, data_dir: Path) -> model.Storage:
    """Where a node keeps its own archives, as a destination."""
    return model.Storage("local", LOCAL + node, path=data_dir / "backups")


def source_of(text: str, storages: Iterable[model.Storage]) -> Source | None:
    """What `s3://BUCKET/KEY` or `DESTINATION/OBJECT` means; None for anything else.

    A bucket is opened as the configured storage that has it, else as the AWS tools would.
    """
    if text.startswith(_S3):
        bucket, _, key = text.removeprefix(_S3).partition("/")
        key, mark, version = key.partition(VERSION)  # whose id may have a slash, too
        folder, slash, name = key.rpartition("/")
        if not bucket or not name:
            raise UsageError(f"{text} names no object", hint="as in s3://BUCKET/KEY")
        try:
            check_bucket(bucket)
        except ValueError as error:
            raise UsageError(f"{text}: {error}") from error
        known = [storage for storage in storages if storage.bucket == bucket]
        storage = known[0] if known else model.Storage("s3", bucket, bucket=bucket)
        return Source(replace(storage, prefix=folder + slash), name + mark + version)
    place, _, name = text.partition("/")
    for storage in storages:
        if storage.name == place and name:
            return Source(storage, name)
    return None


def fetch(
    storage: Storage, name: str, head: Head, path: Path, progress: Progress = no_progress
) -> None:
    """Puts an object's bytes into the new file `path`. Damaged when they are not those that were
    stored, as far as `head` and the name say it; ObjectMissing, FileFault."""
    wanted, named = head.metadata.get(DIGEST), parse_name(name)
    with faults(path), path.open("xb") as file:
        storage.get(name, file, progress)
    with faults(path), path.open("rb") as file:
        found = hashlib.file_digest(file, "sha256").hexdigest()
    is_same = found.startswith(wanted or (named.sha256 if named else ""))
    if not is_same or (named is not None and not is_called(name, path)):
        raise Damaged(f"{name} at {storage.name} has other bytes than were stored there")


def fetch_first_intact(storages: Sequence[Storage], name: str, folder: Path) -> Path:
    """Download the first intact copy of an object into `folder`, and return the file's path.

    Raises ObjectMissing, or the error of a destination that may have it.
    """
    refused: StorageError | Damaged | None = None
    for storage in storages:
        path = folder / storage.name / name
        try:
            head = storage.head(name)
            with faults(path.parent):
                path.parent.mkdir()
            fetch(storage, name, head, path)
        except ObjectMissing:
            continue
        except (StorageError, Damaged) as error:
            refused = error
        else:
            return path
    places = ", ".join(storage.name for storage in storages) or "the destinations"
    raise refused or ObjectMissing(
        f"{name} is at none of {places}", hint="see heroctl snapshot list"
    )
