"""The questions of a restore test: did all come back, do the secrets open, is the ACL consistent?

Asked of the state of a node that was restored and runs; `examine` tells what is known of the
archive before.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from datetime import timedelta
from itertools import islice
from pathlib import Path
from typing import Final

from ..base.clock import rfc3339
from ..base.codec import unpack
from ..base.formatting import counted
from ..catalogue.backup_records import Check
from ..crypto.keys import BackupKey
from ..crypto.sealed import Keyring
from ..errors import ArchiveError, WrongKey
from ..snapshot.archive import Archive, open_archive
from ..snapshot.manifest import DIGESTS
from ..state.acl import has_first_token
from ..state.extensions import is_opaque
from ..state.invariants import table_violations
from ..state.machine import StateMachine, View
from ..state.secrets import sealed_texts
from .content import side_of, view_of

# Whoever records metrics does it every minute; so old ones say that the archive lacks the newest.
_METRICS_AGE_MS: Final = int(timedelta(days=1).total_seconds() * 1000)
_FAULTS_TOLD_MAX: Final = 3


def check_state(
    view: View, expected: Mapping[str, tuple[int, int]], keyring: Keyring | None, saved_ms: int
) -> tuple[Check, ...]:
    """One check for each section of the archive. `expected` has count and fingerprint of its rows:
    equal ones mean that every row is there, by key and content. `saved_ms`: until when the archive
    can have metrics; the time of `view` may be today's."""
    return tuple(
        check(kind, _faults(kind, view, rows, keyring, saved_ms), counted(rows[0], "row"))
        for kind, rows in expected.items()
    )


def check(name: str, faults: Iterator[str], good: str) -> Check:
    """A check that passes when there are no faults, and tells `good` then."""
    found = list(islice(faults, _FAULTS_TOLD_MAX + 1))
    more = ["and more"] if len(found) > _FAULTS_TOLD_MAX else []
    return Check(name, not found, "; ".join([*found[:_FAULTS_TOLD_MAX], *more]) or good)


def _faults(
    kind: str, view: View, expected: tuple[int, int], keyring: Keyring | None, saved_ms: int
) -> Iterator[str]:
    count, fingerprint = expected
    if kind not in view.tables:
        if count:
            yield f"0 rows came back, the archive has {count}"
        return
    if view.count(kind) != count:
        yield f"{counted(view.count(kind), 'row')} came back, the archive has {count}"
    elif view.fingerprint(kind) != fingerprint:
        yield "rows came back that are not those of the archive"
    yield from table_violations(view, kind)
    if kind == "secrets":
        yield from closed_secrets(view.items("secrets"), keyring)
    elif kind == "acl":
        yield from _unmanaged(view)
    elif kind == "metrics":
        yield from _missing_metrics(view, saved_ms)


def closed_secrets(rows: Iterable[tuple[str, bytes]], keyring: Keyring | None) -> Iterator[str]:
    """A sentence for each secret that does not open, in memory only."""
    for name, row in rows:
        if keyring is None:
            yield f"secret {name}: the cluster has no keyring"
            continue
        try:
            for sealed in sealed_texts(unpack(row)):
                keyring.open(name, sealed)
        except ArchiveError as error:
            yield str(error)


def _unmanaged(view: View) -> Iterator[str]:
    """A cluster with an administrator keeps one as long as it has tokens; one that never had any is
    managed over the sockets of its nodes. The first token tells them apart."""
    machine, rows = StateMachine(), (("acl", *row) for row in view.items("acl"))
    machine.load(rows, revision=view.revision, epoch=view.epoch, time_ms=view.time_ms)
    if not machine.administrators and has_first_token(view.tables["acl"]):
        yield "no token that does not expire may write acl for everything"


def _missing_metrics(view: View, saved_ms: int) -> Iterator[str]:
    newest_ms = max((unpack(row)["last_ms"] for _, row in view.items("metrics")), default=None)
    if newest_ms is not None and newest_ms < saved_ms - _METRICS_AGE_MS:
        yield f"the newest sample is of {rfc3339(newest_ms)}, the state of {rfc3339(saved_ms)}"


@dataclass(frozen=True, slots=True)
class Examined:
    """A sound archive. `rows` has count and fingerprint of each section but the keyring, which is
    wrapped anew; `acl` are its policies, roles and tokens, with the revision and time of its state;
    until `metrics_ms` it can have metrics.
    """

    cluster_id: str
    rows: Mapping[str, tuple[int, int]]
    acl: View
    metrics_ms: int


def examine(path: Path, keys: Sequence[BackupKey]) -> Examined | Check:
    """The archive, or why nobody can restore it: it is damaged, or a secret in it does not open.
    WrongKey when it is whole and `keys` are those of others, which does not speak against it."""
    try:
        archive = open_archive(path, keys)
    except WrongKey:
        raise
    except ArchiveError as error:
        return Check("archive", False, str(error))
    with archive:
        try:
            archive.verify()
            closed = closed_secrets(archive.records("secrets"), side_of(archive, keys).keyring)
            secrets = check("secrets", closed, "")
            if not secrets.passed:
                return secrets
            head = archive.manifest.header
            metrics_ms = head.made_of.snapshot_ms if head.made_of else head.time_ms
            acl = _load_view(archive, ["acl"])
            return Examined(head.cluster_id, _rows(archive), acl, metrics_ms)
        except ArchiveError as error:
            return Check("archive", False, str(error))


def find_malformed_tables(path: Path, keys: Sequence[BackupKey]) -> tuple[Check, ...]:
    """Return a failed check for each table of an archive that holds malformed rows."""
    with open_archive(path, keys) as archive:
        kinds = [kind for kind in _rows(archive) if not is_opaque(kind)]
        view = _load_view(archive, kinds)
    checks = (check(kind, table_violations(view, kind), "") for kind in kinds)
    return tuple(each for each in checks if not each.passed)


def _rows(archive: Archive) -> dict[str, tuple[int, int]]:
    digests = dict(archive.records(DIGESTS))
    return {
        entry.name: (entry.records, int.from_bytes(digests[entry.name]))
        for entry in archive.manifest.sections
        if entry.name not in (DIGESTS, "keyring")
    }


def _load_view(archive: Archive, kinds: Iterable[str]) -> View:
    head = archive.manifest.header
    rows = ((kind, *record) for kind in kinds for record in archive.records(kind))
    return view_of(rows, head.revision, head.epoch, head.time_ms)
