"""Keep a recovery from trusting what a retired key wrote after it was replaced.

Anyone who has a leaked key and can write to a destination can forge a backup that looks like the
newest. Only a kit says which key replaced which, so the order of separate key files is not used.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Sequence
from contextlib import suppress
from itertools import combinations

from ...backup.inventory.catalog import StoredSnapshot
from ...backup.naming.object_metadata import KEY_IDS
from ...crypto.keys import BackupKey, combine_keys, expand_keys, list_key_ids
from ...errors import StorageError
from ...snapshot.archive import outline
from .downloads import Downloader


def list_newer_key_ids(keys: Sequence[BackupKey], key_ids: Collection[str]) -> set[str]:
    """Return the keys that have replaced one of `key_ids`, the keys of an archive.

    The oldest one counts, because a forger can also list keys that it does not have.
    """
    return {newer for newer, older in _iter_replacements(keys) if older in key_ids}


def find_snapshot_with_newer_key(
    keys: Sequence[BackupKey],
    key_ids: Collection[str],
    others: Iterable[StoredSnapshot],
    downloader: Downloader,
) -> StoredSnapshot | None:
    """Return one of `others` whose key has replaced one of `key_ids`, the keys of an archive."""
    newer_ids = list_newer_key_ids(keys, key_ids)
    if not newer_ids:
        return None
    for snapshot in others:
        if newer_ids.intersection(_read_snapshot_key_ids(snapshot, downloader)):
            return snapshot
    return None


def drop_replaced_keys(keys: Sequence[BackupKey], key_ids: Collection[str]) -> list[BackupKey]:
    """Return `keys` without those that the key of an archive with `key_ids` has replaced."""
    replaced = {older for newer, older in _iter_replacements(keys) if newer in key_ids}
    replaced.difference_update(key_ids)
    return [combine_keys(key, ()) for key in expand_keys(keys) if key.key_id not in replaced]


def _iter_replacements(keys: Sequence[BackupKey]) -> Iterator[tuple[str, str]]:
    """Yield the id of each key together with the id of each earlier key in the same kit."""
    for key in keys:
        yield from combinations(list_key_ids([key]), 2)  # The ids are newest first.


def find_missing_key_id(keys: Sequence[BackupKey], snapshot: StoredSnapshot) -> str | None:
    """Return the key that `snapshot` needs, if its metadata shows that none of `keys` opens it."""
    key_ids = _read_listed_key_ids(snapshot)
    return key_ids[0] if key_ids and set(key_ids).isdisjoint(list_key_ids(keys)) else None


def _read_listed_key_ids(snapshot: StoredSnapshot) -> Sequence[str]:
    with suppress(StorageError):  # A download tries the other copies and reports the errors.
        if key_ids := snapshot.storages[0].head(snapshot.name).metadata.get(KEY_IDS):
            return key_ids.split(",")
    return ()


def _read_snapshot_key_ids(snapshot: StoredSnapshot, downloader: Downloader) -> Sequence[str]:
    """Return the keys of a stored snapshot, downloading it only if it has no metadata."""
    if key_ids := _read_listed_key_ids(snapshot):
        return key_ids
    download = downloader.download(snapshot)
    return () if download is None else outline(download.path).key_ids
