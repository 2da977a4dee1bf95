"""The content of an archive as a state machine, every secret opened once; and beside the present
state: what a restore would change.

As `snapshot diff` compares them: what people wrote counts, not what was observed of it, nor how a
secret is sealed.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Final

from ..base.codec import pack, pack_canonical, unpack
from ..base.json_text import is_same, replace_non_json
from ..crypto.keys import BackupKey
from ..crypto.sealed import Keyring
from ..errors import ArchiveError, Damaged, StateDefect
from ..snapshot.archive import Archive
from ..snapshot.diff import Side, UndecodableValue, written
from ..snapshot.manifest import DIGESTS
from ..state.audit import Audit
from ..state.backups import PAUSED
from ..state.extensions import is_opaque
from ..state.machine import DumpState, Row, StateMachine, View
from ..state.metrics import block_start_ms
from ..state.permissions import TOKEN_PREFIX
from ..state.requests import Requests
from ..state.rows import BACKUPS, LOCKS, NOT_ARCHIVED, label
from ..state.secrets import KEYRING_KEY, sealed_texts
from ..state.tables import FINGERPRINT_MASK, STAGED, digest_sum, row_digest
from ..state.versions import HISTORY
from .facts import FATES, METRICS, Loss

_STAMPS: Final = ("created_ms", "modified_ms", "state_ms", "status_ms")
# Of the objects of a kind with one fate; of more the number is enough.
_NAMES_MAX: Final = 5


@dataclass(frozen=True, slots=True)
class Content:
    """A verified archive, decoded: revision, epoch and time of `view` are the archive's, and its
    table of the keyring is empty. `keyring` is None when the cluster never had one, `audit_head`
    empty when it kept no audit log."""

    view: View
    keyring: Keyring | None
    audit_head: bytes


def read_content(archive: Archive, keys: Sequence[BackupKey]) -> Content:
    """Decodes and verifies the whole archive in one pass; nothing of a bad one is given out.
    WrongKey for an unencrypted archive whose keyring none of `keys` opens."""
    secrets = _Secrets(keys, encrypted=archive.manifest.encryption is not None)
    sections = archive.manifest.sections
    names = [entry.name for entry in sections if entry.name != DIGESTS]
    sealed = list(archive.unproven("keyring"))
    for key, record in sealed:
        secrets.take_keyring(key, record)
    head = archive.manifest.header
    rows = _rows(archive, [name for name in names if name != "keyring"], secrets)
    versions = {each.name: each.schema_version for each in sections if each.is_extension}
    view = view_of(rows, head.revision, head.epoch, head.time_ms, versions)
    found = {name: view.fingerprint(name) for name in names if name in view.tables}
    archive.prove({**dict.fromkeys(names, 0), **found, "keyring": digest_sum("keyring", sealed)})
    return Content(view, secrets.keyring, archive.audit_head())


def without(content: Content, sections: Collection[str]) -> Content:
    """The same without the rows of these sections."""
    view, empty = content.view, view_of((), 0).tables
    rest = {kind: table for kind, table in view.tables.items() if kind not in sections}
    none = {kind: table for kind, table in empty.items() if kind in sections}
    return replace(content, view=replace(view, tables={**rest, **none}))


def side_of(archive: Archive, keys: Sequence[BackupKey]) -> Side:
    """The archive as one side of a diff, verified in full. WrongKey as read_content."""
    encrypted = archive.manifest.encryption is not None
    keyring = None
    for _, record in archive.records("keyring"):
        keyring = _opened(record, keys, encrypted=encrypted)
    return Side([entry.name for entry in archive.manifest.sections], archive.records, keyring)


def state_for(
    content: Content,
    wrapping: BackupKey | None,
    *,
    revision: int,
    epoch: int,
    time_ms: int,
    revoke_tokens: bool,
    paused: bool,
    audit: Audit,
    records: Mapping[str, object] | None = None,
) -> DumpState:
    """What the new generation begins with; the keyring, if there is one, wrapped for this node.
    `records` are backup records to add, by name and as JSON has them."""
    view = content.view
    if view.time_ms > time_ms:  # a wrong clock had put it ahead
        dated = dated_by(view, time_ms)
        view = view_of(dated, view.revision, time_ms=time_ms, versions=view.versions)
    tables = dict(view.tables)
    keyring = content.keyring
    if keyring is not None and wrapping is not None:
        # Only this data key may seal from now on: a secret that somebody sealed by the former
        # keyring and has under way could never be opened.
        fields = {"data_key": keyring.active, "wrapped": keyring.wrap(wrapping)}
        row = _row(view, fields)
        tables["keyring"] = view_of([("keyring", KEYRING_KEY, row)], revision).tables["keyring"]
    if revoke_tokens:
        rest = [("acl", *row) for row in view.items("acl") if not row[0].startswith(TOKEN_PREFIX)]
        tables["acl"] = view_of(rest, revision).tables["acl"]
    tables[LOCKS] = view_of((), revision).tables[LOCKS]  # of a former generation
    added = {**(records or {}), **({PAUSED: {"since_ms": time_ms}} if paused else {})}
    if added:
        rows = dict(view.items(BACKUPS))
        rows |= {name: _row(view, {"record": pack_canonical(each)}) for name, each in added.items()}
        table = [(BACKUPS, name, row) for name, row in sorted(rows.items())]
        tables[BACKUPS] = view_of(table, revision).tables[BACKUPS]
    return DumpState(View(revision, epoch, time_ms, tables), Requests(), audit)


def _opened(record: bytes, keys: Sequence[BackupKey], *, encrypted: bool) -> Keyring:
    """The keyring in its record: inside the encryption it stands open, else it is wrapped."""
    if encrypted:
        return Keyring.load(record)
    try:
        wrapped = unpack(record)["wrapped"]
    except (ValueError, TypeError, KeyError) as error:
        raise Damaged(f"section keyring: no keyring in its record: {error}") from error
    return Keyring.unwrap(wrapped, keys)


def view_of(
    rows: Iterable[Row],
    revision: int,
    epoch: int = 1,
    time_ms: int = 0,
    versions: Mapping[str, int] | None = None,
) -> View:
    """The rows of an archive as a state; Damaged when no machine can have built them. `versions`:
    see StateMachine.load."""
    machine = StateMachine()
    try:
        machine.load(rows, revision=revision, epoch=epoch, time_ms=time_ms, versions=versions)
    except (ValueError, StateDefect) as error:
        raise Damaged(f"the archive's rows make no state: {error}") from error
    return machine.view()


def _rows(archive: Archive, names: Iterable[str], secrets: _Secrets) -> Iterator[Row]:
    for name in names:
        for key, row in archive.unproven(name):
            if name == "secrets":
                secrets.check(key, row)
            yield name, key, row


def _row(view: View, fields: dict[str, bytes]) -> bytes:
    """A row as the first put writes it: what is in no archive begins anew."""
    revision = max(view.revision, 1)
    stamp = {
        "created_ms": view.time_ms,
        "created_revision": revision,
        "modified_ms": view.time_ms,
        "revision": revision,
        "version": 1,
    }
    return pack(dict(sorted({**stamp, **fields}.items())))


class _Secrets:
    """Opens every secret with the keyring of the archive, whose section comes first."""

    def __init__(self, keys: Sequence[BackupKey], *, encrypted: bool) -> None:
        self._keys = keys
        self._encrypted = encrypted
        self.keyring: Keyring | None = None

    def take_keyring(self, key: str, record: bytes) -> None:
        if key != KEYRING_KEY:
            raise Damaged(f"section keyring: a record {key!r}")
        self.keyring = _opened(record, self._keys, encrypted=self._encrypted)

    def check(self, name: str, row: bytes) -> None:
        if self.keyring is None:
            raise Damaged(f"secret {name}: the archive has no keyring")
        for sealed in sealed_texts(unpack(row)):
            self.keyring.open(name, sealed)


def dated_by(view: View, time_ms: int) -> Iterator[Row]:
    """The way back for a state whose time a wrong clock had put ahead: nothing in a state may be
    dated later than its time, or what compares ages – silent machines, keys that are being changed
    – would wait until that time has come.

    Every row, with `time_ms` in place of each later stamp. Metric blocks that begin later are
    left out: they would be the newest of their series. When a token ends was said by people, and
    stays; rows of extensions stay as they are."""
    for kind, key, row in view.rows():
        if is_opaque(kind):
            yield kind, key, row
        elif kind != "metrics" or block_start_ms(key) <= time_ms:
            yield kind, key, _dated(row, time_ms)


def _dated(row: bytes, time_ms: int) -> bytes:
    fields = unpack(row)
    for name in _STAMPS:
        if name in fields:
            fields[name] = min(fields[name], time_ms)
    if HISTORY in fields:
        fields[HISTORY] = [_dated(former, time_ms) for former in fields[HISTORY]]
    return pack(fields)


def losses(present: Content | None, restored: Content) -> tuple[Loss, ...]:
    """One Loss for each kind that differs; none when the present state is not known."""
    if present is None:
        return ()
    kinds = dict.fromkeys([*present.view.kinds, *restored.view.kinds])
    found = [_loss(kind, present, restored) for kind in kinds if _is_archived(kind)]
    return tuple(loss for loss in found if loss.dropped or loss.changed or loss.returned)


def _is_archived(kind: str) -> bool:
    """Whether its rows are in an archive as they are here: each node wraps the keyring anew."""
    return kind not in ("keyring", *NOT_ARCHIVED) and not kind.startswith(STAGED)


def _loss(kind: str, present: Content, restored: Content) -> Loss:
    counts: Counter[str] = Counter()
    names: dict[str, list[str]] = {}
    digest = 0
    for fate, key, row in _differing(kind, present, restored):
        counts[fate] += 1
        digest += row_digest(f"{fate} {kind}", key, _write_of(kind, row))
        # Of metrics there are thousands of blocks, whose keys say nothing to people.
        if kind != METRICS and counts[fate] <= _NAMES_MAX:
            names.setdefault(fate, []).append(_name(kind, key, row))
    few = {
        fate: tuple(sorted(found)) for fate, found in names.items() if counts[fate] <= _NAMES_MAX
    }
    dropped, changed, returned = (counts[fate] for fate in FATES)
    return Loss(kind, dropped, changed, returned, few, digest & FINGERPRINT_MASK)


def _differing(kind: str, present: Content, restored: Content) -> Iterator[tuple[str, str, bytes]]:
    """What becomes of each row that is not the same on both sides; its key, and the row that the
    present state has, of one that comes back the archive's."""
    before, after = present.view.tables.get(kind), restored.view.tables.get(kind)
    if before is not None and after is not None and before.fingerprint == after.fingerprint:
        return
    for key, row in before.items() if before is not None else ():
        other = None if after is None else after.get(key)
        if other is None:
            yield "dropped", key, row
        elif row != other and _is_changed(kind, key, (present, row), (restored, other)):
            yield "changed", key, row
    for key, row in after.items() if after is not None else ():
        if before is None or before.get(key) is None:
            yield "returned", key, row


def _is_changed(
    kind: str, key: str, old: tuple[Content, bytes], new: tuple[Content, bytes]
) -> bool:
    """Whether two rows mean something else. A secret that nobody here can open may."""
    if kind == METRICS or is_opaque(kind):
        return True
    try:
        before, after = (written(side.keyring, kind, key, row) for side, row in (old, new))
    except (ArchiveError, UndecodableValue):
        return True
    return not is_same(replace_non_json(before), replace_non_json(after))


def _write_of(kind: str, row: bytes) -> bytes:
    """What stands for the write that made a row; what is observed afterwards changes nothing."""
    if kind == METRICS or is_opaque(kind):
        return row
    fields = unpack(row)
    return f"{fields['created_revision']} {fields['version']}".encode()


def _name(kind: str, key: str, row: bytes) -> str:
    """As people call it. The key of a token says nothing to them."""
    if kind != "acl":
        return key
    return f"token {unpack(row)['name']}" if key.startswith(TOKEN_PREFIX) else label(kind, key)


def revived_tokens(present: View | None, restored: View, now_ms: int) -> int:
    """How many tokens become valid again: not expired by the clock, and deleted meanwhile. All of
    them when the present state is not known: nobody can say which were revoked."""
    count = 0
    for key, row in restored.items("acl", TOKEN_PREFIX):
        expires_ms = unpack(row)["expires_ms"]
        expired = expires_ms is not None and expires_ms <= now_ms
        gone = present is None or present.get("acl", key) is None
        count += gone and not expired
    return count
