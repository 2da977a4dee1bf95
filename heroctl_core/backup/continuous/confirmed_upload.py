"""Upload a small object, and decide from evidence whether the destination has it.

A denial proves nothing. A store that forbids overwrites denies the retry of an upload whose
response was lost, but a failing store denies uploads that it does not have.
"""

from __future__ import annotations

import secrets
from hashlib import sha256
from typing import Final

from ...errors import PermissionMissing, StorageDenied, StorageError
from ..naming.object_metadata import DIGEST
from ..storage.base import BackupStorage

_PROBE_PREFIX: Final = "write-probe-"


def upload_and_confirm(storage: BackupStorage, name: str, data: bytes | memoryview) -> bool:
    """Upload an object. Return True after an accepted upload or a matching HEAD response.

    Return False if the upload must be given up: the destination accepts other objects but denies
    this one, and either has other bytes under its name or does not allow a check. Retrying could
    then block all later uploads forever.

    Raises:
        StorageError: The upload failed and should be retried.
    """
    try:
        storage.put_bytes(name, data)
    except StorageDenied as denial:
        try:
            if _has_object(storage, name, data):
                return True
        except PermissionMissing:
            pass
        except StorageError:  # The object is missing, or a later check may succeed.
            raise denial from None
        return _retry_after_probe(storage, name, data, denial)
    return True


def _has_object(storage: BackupStorage, name: str, data: bytes | memoryview) -> bool:
    """Return whether an existing object matches `data`. Not every store keeps the digest."""
    head = storage.head(name)
    digest = sha256(data).hexdigest()
    return head.size_bytes == len(data) and head.metadata.get(DIGEST, digest) == digest


def _retry_after_probe(
    storage: BackupStorage, name: str, data: bytes | memoryview, denial: StorageDenied
) -> bool:
    """Repeat a denied upload once the store has accepted an empty object with a new name.

    The probe keeps a revoked key from making the caller give up one object after another.
    """
    try:
        storage.put_bytes(_PROBE_PREFIX + secrets.token_hex(8), b"")
    except StorageError:
        raise denial from None
    try:
        storage.put_bytes(name, data)
    except StorageDenied:
        return False
    return True
