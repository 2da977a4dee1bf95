"""Read what each destination shows of a cluster: its sign of life, and whether it has snapshots.

The sign of life is the object that a running cluster overwrites about every 30 s. It is stored
beside the claims, by which restored nodes announce themselves.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import replace
from functools import partial

from ...backup.inventory.catalog import Location
from ...backup.naming.names import parse_archive_name
from ...backup.storage.base import BackupStorage, ListedObject
from ...backup.storage.parallel import call_in_parallel
from ...backup.storage.s3_errors import has_expired_credentials
from ...backup.storage.watchdog import Watchdog
from ...crypto.keys import BackupKey
from ...errors import (
    ArchiveError,
    HeroctlError,
    ObjectMissing,
    PermissionMissing,
    StorageError,
    StorageUnavailable,
)
from ..facts import Claim
from ..source.claims import list_claims
from .observations import DestinationReading
from .sign_of_life import SIGN_BYTES_MAX, build_sign_name, open_sign


def read_destinations(
    locations: Sequence[Location], cluster: str, keys: Sequence[BackupKey]
) -> list[DestinationReading]:
    """Read the destinations in parallel, and give up on one that hangs."""
    calls = {}
    for location in locations:
        # Give each destination its own watchdog. The recovery needs every response, so a slow
        # destination must not be abandoned just because another has responded.
        calls[location.name] = partial(read_destination, location.guard(Watchdog()), cluster, keys)
    return [
        DestinationReading(name, error=result) if isinstance(result, HeroctlError) else result
        for name, result in call_in_parallel(calls).items()
    ]


def read_destination(
    location: Location, cluster: str, keys: Sequence[BackupKey]
) -> DestinationReading:
    """Read the sign and list the snapshots at one destination.

    If a request is denied, uploading an empty test object shows whether the credentials are
    write-only or broken. Credentials may also allow only one of the two requests. The result of the
    allowed request is kept, because either a sign or a snapshot must keep the node from founding an
    empty cluster.

    Raises:
        StorageError: The destination failed, and not because it is write-only.
    """
    assert location.claims is not None
    read = partial(_read_what_is_allowed, location, cluster, keys)
    return location.write_only_check.read_partly(location.claims, read, lambda each: [each.error])


def list_readable_claims(locations: Sequence[Location], cluster: str) -> list[Claim]:
    """List the claims in parallel, and leave out those of a destination that fails."""
    calls = {}
    for location in locations:
        claims = location.guard(Watchdog()).claims
        assert claims is not None
        calls[location.name] = partial(list_claims, claims, cluster)
    listings = call_in_parallel(calls).values()
    return [claim for each in listings if not isinstance(each, HeroctlError) for claim in each]


def _read_what_is_allowed(
    location: Location, cluster: str, keys: Sequence[BackupKey]
) -> DestinationReading:
    assert location.claims is not None
    denial: PermissionMissing | None = None
    sealed: bytes | None = None
    has_snapshot = False
    try:
        sealed = _read_sign(location.claims, build_sign_name(cluster))
    except PermissionMissing as error:
        denial = error
    try:
        has_snapshot = _includes_snapshot(location.snapshots.list(), cluster)
    except PermissionMissing as error:
        denial = error
    reading = DestinationReading(location.name, has_snapshot, sealed, error=denial)
    if not has_snapshot and denial is None and _has_deleted_snapshot(location.snapshots, cluster):
        reading = replace(reading, has_only_deleted_snapshots=True)
    if sealed is None:
        return reading
    try:
        return replace(reading, sign=open_sign(sealed, cluster, keys))
    except ArchiveError as error:
        return replace(reading, sign_error=error)


def _includes_snapshot(listing: Iterable[ListedObject], cluster: str) -> bool:
    names = (parse_archive_name(listed.name) for listed in listing)
    return any(name is not None and name.cluster == cluster for name in names)


def _has_deleted_snapshot(snapshots: BackupStorage, cluster: str) -> bool:
    try:
        return _includes_snapshot(snapshots.list_versions(), cluster)
    except StorageError as error:
        if isinstance(error, StorageUnavailable) or has_expired_credentials(error):
            # Deleted snapshots may exist, so the node must wait until the outage ends.
            raise
        return False  # Listing versions is optional, so a refusal must not block a new cluster.


def _read_sign(claims: BackupStorage, name: str) -> bytes | None:
    """Return the stored bytes of the sign, or None if there is none."""
    try:
        return claims.read_start(name, SIGN_BYTES_MAX)
    except ObjectMissing:
        return None
    except PermissionMissing:
        # If credentials can list only their own prefix, S3 may report a missing object as "access
        # denied". A listing shows whether the sign really exists.
        if any(listed.name == name for listed in claims.list()):
            raise
        return None
