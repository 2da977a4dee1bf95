"""The checks of a restore test: all rows are restored, secrets decrypt, the ACL is consistent.

`examine_archive` reads the expected values from the archive. `verify_restored_state` then compares
those values with the state of the restored, running node.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from itertools import islice
from pathlib import Path
from typing import Final

from ...base.codec import unpack
from ...base.formatting import format_count
from ...crypto.keys import BackupKey
from ...crypto.sealed import Keyring
from ...errors import ArchiveError, WrongKey
from ...services.backup_records.backup_records import Check
from ...snapshot.archive import ArchiveReader, open_archive
from ...snapshot.manifest import DIGESTS
from ...state.acl import has_bootstrap_token
from ...state.extensions import SHARED_CONFIG, is_application_table
from ...state.invariants import find_table_violations
from ...state.machine import StateMachine
from ...state.secrets import list_ciphertexts
from ...state.view import View
from ..planning.content import load_view, open_diff_side

_MAX_REPORTED_ERRORS: Final = 3


def verify_restored_state(
    view: View, expected: Mapping[str, tuple[int, int]], keyring: Keyring | None
) -> tuple[Check, ...]:
    """Check a restored state against its archive, returning one check per section.

    `expected` holds each section's row count and fingerprint. If both match, every row is present
    with the same key and content.
    """
    return tuple(
        build_check(
            kind,
            _find_section_errors(kind, view, rows, keyring),
            format_count(rows[0], "row"),
        )
        for kind, rows in expected.items()
    )


def build_check(name: str, errors: Iterator[str], success_message: str) -> Check:
    """Build a check that lists the first few `errors`, or passes with `success_message`."""
    first_errors = list(islice(errors, _MAX_REPORTED_ERRORS + 1))
    more = ["and more"] if len(first_errors) > _MAX_REPORTED_ERRORS else []
    return Check(
        name,
        not first_errors,
        "; ".join([*first_errors[:_MAX_REPORTED_ERRORS], *more]) or success_message,
    )


def _find_section_errors(
    kind: str, view: View, expected: tuple[int, int], keyring: Keyring | None
) -> Iterator[str]:
    count, fingerprint = expected
    if kind not in view.tables:
        if count:
            yield f"restored 0 rows, but the archive has {count}"
        return
    if view.count(kind) != count:
        yield f"restored {format_count(view.count(kind), 'row')}, but the archive has {count}"
    elif view.fingerprint(kind) != fingerprint:
        yield "the restored rows differ from those in the archive"
    yield from find_table_violations(view, kind)
    if kind == "secrets":
        yield from find_undecryptable_secrets(view.items("secrets"), keyring)
    elif kind == "acl":
        yield from _report_missing_administrator(view)


def find_undecryptable_secrets(
    rows: Iterable[tuple[str, bytes]], keyring: Keyring | None
) -> Iterator[str]:
    """Yield an error message for each secret that cannot be decrypted in memory."""
    for name, row in rows:
        if keyring is None:
            yield f"secret {name}: the cluster has no keyring"
            continue
        try:
            for sealed in list_ciphertexts(unpack(row)):
                keyring.open(name, sealed)
        except ArchiveError as error:
            yield str(error)


def _report_missing_administrator(view: View) -> Iterator[str]:
    """Yield an error if a cluster that has had an administrator token no longer has one.

    A cluster that never had an administrator token is managed through its nodes' Unix sockets, so
    it is not an error. The presence of a bootstrap token distinguishes the two cases.
    """
    machine = StateMachine()
    rows = (("acl", *row) for row in view.items("acl"))
    machine.load(rows, revision=view.revision, epoch=view.epoch, time_ms=view.time_ms)
    if not machine.administrators and has_bootstrap_token(view.tables["acl"]):
        yield "there is no administrator: no non-expiring token may write the whole acl"


@dataclass(frozen=True, slots=True)
class ExpectedState:
    """The values that a restore test expects from an intact archive.

    Attributes:
        cluster_id: The id of the cluster that the archive comes from.
        rows: The row count and fingerprint of each section except the keyring, which a restore
            rewraps, and the shared configuration, which the target keeps.
        acl: The archive's policies, roles and tokens, with its revision and time.
    """

    cluster_id: str
    rows: Mapping[str, tuple[int, int]]
    acl: View


def examine_archive(
    path: Path, keys: Sequence[BackupKey], *, is_loaded_next: bool = False
) -> ExpectedState | Check:
    """Verify an archive and return its expected values, or a failed check.

    The check fails if the archive is damaged or one of its secrets cannot be decrypted. With
    `is_loaded_next`, the sections that are not needed here are left to the restore, which hashes
    every row too.

    Raises:
        WrongKey: None of `keys` decrypts the archive, which is not a fault of the archive.
    """
    try:
        archive = open_archive(path, keys)
    except WrongKey:
        raise
    except ArchiveError as error:
        return Check("archive", False, str(error))
    with archive:
        try:
            if is_loaded_next:
                for section in (DIGESTS, "keyring", "secrets", "acl"):
                    archive.verify_section(section)
            else:
                archive.verify()
            errors = find_undecryptable_secrets(
                archive.records("secrets"), open_diff_side(archive, keys).keyring
            )
            secrets = build_check("secrets", errors, "")
            if not secrets.passed:
                return secrets
            head = archive.manifest.header
            acl = _load_archive_tables(archive, ["acl"])
            return ExpectedState(
                head.cluster_id, _read_section_counts_and_fingerprints(archive), acl
            )
        except ArchiveError as error:
            return Check("archive", False, str(error))


def find_malformed_tables(path: Path, keys: Sequence[BackupKey]) -> tuple[Check, ...]:
    """Return a failed check for each table of an archive that holds malformed rows."""
    with open_archive(path, keys) as archive:
        kinds = [
            kind
            for kind in _read_section_counts_and_fingerprints(archive)
            if not is_application_table(kind)
        ]
        view = _load_archive_tables(archive, kinds)
    checks = (build_check(kind, find_table_violations(view, kind), "") for kind in kinds)
    return tuple(result for result in checks if not result.passed)


def _read_section_counts_and_fingerprints(archive: ArchiveReader) -> dict[str, tuple[int, int]]:
    digests = dict(archive.records(DIGESTS))
    return {
        entry.name: (entry.records, int.from_bytes(digests[entry.name]))
        for entry in archive.manifest.sections
        if entry.name not in (DIGESTS, "keyring", SHARED_CONFIG)
    }


def _load_archive_tables(archive: ArchiveReader, kinds: Iterable[str]) -> View:
    head = archive.manifest.header
    rows = ((kind, *record) for kind in kinds for record in archive.records(kind))
    return load_view(rows, head.revision, head.epoch, head.time_ms)
