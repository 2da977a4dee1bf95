"""Load an archive into a state, and compute what restoring it would change.

Loading decrypts every secret once to verify it. States are compared as in `snapshot diff`: only
user-written values count, not observed status or the way a secret is encrypted.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from itertools import zip_longest
from typing import Final

from ...base.codec import pack, unpack
from ...base.json_text import is_same_json, replace_non_json_values
from ...crypto.keys import BackupKey
from ...crypto.sealed import Keyring
from ...errors import ArchiveError, Damaged, StateDefect
from ...services.backup_records.declarations import PAUSED, RESTORED
from ...snapshot.archive import ArchiveReader
from ...snapshot.diff import DiffSide, UndecodableValue, decode_user_fields
from ...snapshot.manifest import DIGESTS
from ...state.audit import Audit
from ...state.extensions import SHARED_CONFIG, is_application_table
from ...state.machine import DumpState, StateMachine
from ...state.metrics import block_start_ms
from ...state.permissions import TOKEN_PREFIX
from ...state.requests import RequestTable
from ...state.rows import BACKUPS, LOCKS, NOT_ARCHIVED, describe_row
from ...state.saved_copy import is_copy_key, read_head
from ...state.secrets import KEYRING_KEY, list_ciphertexts
from ...state.shared_config import SHARED_CONFIG_KEY
from ...state.sharing import share_rows
from ...state.table_view import Part, TableView
from ...state.tables import FINGERPRINT_MASK, STAGED, row_digest, sum_row_digests
from ...state.versions import HISTORY
from ...state.view import Row, View
from ..facts import METRICS, ROW_OUTCOMES, Loss

_TIMESTAMP_FIELDS: Final = ("created_ms", "modified_ms", "state_ms", "status_ms")
# Objects are listed by name only if at most this many of one kind have the same outcome.
_MAX_LISTED_NAMES: Final = 5
_SAVED_COPY: Final = "the saved copy"
_OWN_SERIES_PREFIX: Final = "heroctl_"  # What the cluster measures about itself is not user data.


@dataclass(frozen=True, slots=True)
class ArchiveContent:
    """The decoded content of a verified archive.

    Attributes:
        view: The rows, with the archive's revision, epoch and time. Its keyring table is empty.
        keyring: The keyring, or None if the cluster never had one.
        audit_head: The head of the audit log, or empty if the cluster kept none.
    """

    view: View
    keyring: Keyring | None
    audit_head: bytes


def read_content(
    archive: ArchiveReader, keys: Sequence[BackupKey], held: View | None = None
) -> ArchiveContent:
    """Decode and verify a whole archive in one pass, returning nothing from a damaged one.

    Rows that equal those of `held` use no further memory.

    Raises:
        WrongKey: The archive is unencrypted and none of `keys` unwraps its keyring.
    """
    secrets = _SecretVerifier(keys, encrypted=archive.manifest.encryption is not None)
    sections = archive.manifest.sections
    names = [entry.name for entry in sections if entry.name != DIGESTS]
    sealed = list(archive.unverified_records("keyring"))
    for key, record in sealed:
        secrets.load_keyring(key, record)
    head = archive.manifest.header
    rows = _read_rows_and_verify_secrets(
        archive, [name for name in names if name != "keyring"], secrets
    )
    versions = {
        section.name: section.schema_version for section in sections if section.is_extension
    }
    if held is not None:
        rows = share_rows(rows, held.tables)
    view = load_view(rows, head.revision, head.epoch, head.time_ms, versions)
    fingerprints = {name: view.fingerprint(name) for name in names if name in view.tables}
    archive.verify_fingerprints(
        {**dict.fromkeys(names, 0), **fingerprints, "keyring": sum_row_digests("keyring", sealed)}
    )
    return ArchiveContent(view, secrets.keyring, archive.audit_head())


def drop_sections(content: ArchiveContent, sections: Collection[str]) -> ArchiveContent:
    view = content.view
    empty = load_view((), 0).tables
    kept = {kind: table for kind, table in view.tables.items() if kind not in sections}
    emptied = {kind: table for kind, table in empty.items() if kind in sections}
    return replace(content, view=replace(view, tables={**kept, **emptied}))


def replace_shared_config(view: View, row: bytes | None) -> View:
    """Return a copy of `view` whose shared configuration is the sealed `row`, or none."""
    rows = [] if row is None else [(SHARED_CONFIG, SHARED_CONFIG_KEY, row)]
    table = load_view(rows, view.revision).tables[SHARED_CONFIG]
    return replace(view, tables={**view.tables, SHARED_CONFIG: table})


def open_diff_side(archive: ArchiveReader, keys: Sequence[BackupKey]) -> DiffSide:
    """Return the rows and keyring of a verified archive, for comparison with another state.

    Raises:
        WrongKey: The archive is unencrypted and none of `keys` unwraps its keyring.
    """
    encrypted = archive.manifest.encryption is not None
    keyring = None
    for _, record in archive.records("keyring"):
        keyring = _load_keyring(record, keys, encrypted=encrypted)
    return DiffSide([entry.name for entry in archive.manifest.sections], archive.records, keyring)


def build_restored_state(
    content: ArchiveContent,
    wrapping: BackupKey | None,
    *,
    revision: int,
    epoch: int,
    time_ms: int,
    revoke_tokens: bool,
    paused: bool,
    audit: Audit,
    records: Mapping[str, bytes] | None = None,
) -> DumpState:
    """Build the initial state of the new generation from an archive's content.

    The keyring, if there is one, is wrapped with `wrapping`. `records` are backup records to add,
    encoded and by name.
    """
    view = content.view
    if view.time_ms > time_ms:  # A wrong clock had moved the state's time into the future.
        dated = clamp_timestamps(view, time_ms)
        view = load_view(dated, view.revision, time_ms=time_ms, versions=view.versions)
    tables = dict(view.tables)
    keyring = content.keyring
    if keyring is not None and wrapping is not None:
        # Only this data key may encrypt from now on. A secret that was encrypted with the previous
        # keyring and is still in flight could never be decrypted.
        fields = {"data_key": keyring.active, "wrapped": keyring.wrap(wrapping)}
        row = _encode_new_row(view, fields)
        tables["keyring"] = load_view([("keyring", KEYRING_KEY, row)], revision).tables["keyring"]
    if revoke_tokens:
        non_token_rows = [
            ("acl", *row) for row in view.items("acl") if not row[0].startswith(TOKEN_PREFIX)
        ]
        tables["acl"] = load_view(non_token_rows, revision).tables["acl"]
    # Drop the locks of the previous generation.
    tables[LOCKS] = load_view((), revision).tables[LOCKS]
    added = {**(records or {}), RESTORED.name: RESTORED.encode({"revision": revision})}
    if paused:
        added[PAUSED.name] = PAUSED.encode({"since_ms": time_ms})
    rows = dict(view.items(BACKUPS))
    rows |= {name: _encode_new_row(view, {"record": record}) for name, record in added.items()}
    table = [(BACKUPS, name, row) for name, row in sorted(rows.items())]
    tables[BACKUPS] = load_view(table, revision).tables[BACKUPS]
    return DumpState(View(revision, epoch, time_ms, tables), RequestTable(), audit)


def _load_keyring(record: bytes, keys: Sequence[BackupKey], *, encrypted: bool) -> Keyring:
    """Load a keyring record, which is plain in an encrypted archive and wrapped otherwise."""
    if encrypted:
        return Keyring.load(record)
    try:
        wrapped = unpack(record)["wrapped"]
    except (ValueError, TypeError, KeyError) as error:
        raise Damaged(f"section keyring: its record does not contain a keyring: {error}") from error
    return Keyring.unwrap(wrapped, keys)


def load_view(
    rows: Iterable[Row],
    revision: int,
    epoch: int = 1,
    time_ms: int = 0,
    versions: Mapping[str, int] | None = None,
) -> View:
    """Load rows into a read-only, point-in-time view of the state.

    `versions` gives the version of the extension that wrote each extension table.

    Raises:
        Damaged: No state machine could have produced these rows.
    """
    machine = StateMachine()
    try:
        machine.load(rows, revision=revision, epoch=epoch, time_ms=time_ms, versions=versions)
    except (ValueError, StateDefect) as error:
        raise Damaged(f"the archive's rows do not form a valid state: {error}") from error
    return machine.view()


def _read_rows_and_verify_secrets(
    archive: ArchiveReader, names: Iterable[str], secrets: _SecretVerifier
) -> Iterator[Row]:
    for name in names:
        for key, row in archive.unverified_records(name):
            if name == "secrets":
                secrets.verify_secret(key, row)
            yield name, key, row


def _encode_new_row(view: View, fields: dict[str, bytes]) -> bytes:
    revision = max(view.revision, 1)
    stamp = {
        "created_ms": view.time_ms,
        "created_revision": revision,
        "modified_ms": view.time_ms,
        "revision": revision,
        "version": 1,
    }
    return pack(dict(sorted({**stamp, **fields}.items())))


class _SecretVerifier:
    """A verifier that decrypts each secret with the archive's keyring, which is read first."""

    def __init__(self, keys: Sequence[BackupKey], *, encrypted: bool) -> None:
        self._keys = keys
        self._encrypted = encrypted
        self.keyring: Keyring | None = None

    def load_keyring(self, key: str, record: bytes) -> None:
        if key != KEYRING_KEY:
            raise Damaged(f"section keyring: unexpected record {key!r}")
        self.keyring = _load_keyring(record, self._keys, encrypted=self._encrypted)

    def verify_secret(self, name: str, row: bytes) -> None:
        if self.keyring is None:
            raise Damaged(f"secret {name}: the archive has no keyring")
        for sealed in list_ciphertexts(unpack(row)):
            self.keyring.open(name, sealed)


def clamp_timestamps(view: View, time_ms: int) -> Iterator[Row]:
    """Yield every row with timestamps after `time_ms` replaced by `time_ms`.

    This repairs a state whose time a wrong clock moved into the future. No row may be dated after
    the state's time, or anything that compares ages, such as heartbeat timeouts and key rotation,
    would wait until that time.

    Metric blocks that start later are dropped, because they would be the newest of their series.
    Token expiry times were chosen by users and are kept. Extension rows are unchanged.
    """
    for kind, key, row in view.rows():
        if is_application_table(kind) or kind == SHARED_CONFIG:
            yield kind, key, row
        elif kind != "metrics" or block_start_ms(key) <= time_ms:
            yield kind, key, _clamp_row_timestamps(row, time_ms)


def _clamp_row_timestamps(row: bytes, time_ms: int) -> bytes:
    fields = unpack(row)
    for name in _TIMESTAMP_FIELDS:
        if name in fields:
            fields[name] = min(fields[name], time_ms)
    if HISTORY in fields:
        fields[HISTORY] = [_clamp_row_timestamps(former, time_ms) for former in fields[HISTORY]]
    clamped = pack(fields)
    return row if clamped == row else clamped  # Equal copies would add up to a whole state.


def compute_restore_data_loss(
    current_state: ArchiveContent | None, restored_state: ArchiveContent
) -> tuple[Loss, ...]:
    """Count, for each kind, the rows that a restore drops, changes or brings back.

    `current_state` is the state that the restore replaces. If it is None, the result is empty.
    """
    if current_state is None:
        return ()
    kinds = dict.fromkeys([*current_state.view.kinds, *restored_state.view.kinds])
    candidates = [
        _count_rows_affected_by_restore(kind, current_state, restored_state)
        for kind in kinds
        if _is_kind_archived_verbatim(kind)
    ]
    return tuple(loss for loss in candidates if loss.dropped or loss.changed or loss.returned)


def is_loss_of_saved_copy(loss: Loss) -> bool:
    """Check whether a loss is only that of the copy of a `SnapshotHooks`."""
    is_single = loss.dropped + loss.changed + loss.returned == 1
    return is_application_table(loss.kind) and is_single and (_SAVED_COPY,) in loss.names.values()


def _is_kind_archived_verbatim(kind: str) -> bool:
    return kind not in ("keyring", SHARED_CONFIG, *NOT_ARCHIVED) and not kind.startswith(STAGED)


def _count_rows_affected_by_restore(
    kind: str, current_state: ArchiveContent, restored_state: ArchiveContent
) -> Loss:
    counts: Counter[str] = Counter()
    names: dict[str, list[str]] = {}
    digest = 0
    for outcome, key, row in _find_differing_rows(kind, current_state, restored_state):
        if kind == METRICS and key.startswith(_OWN_SERIES_PREFIX):
            continue
        counts[outcome] += 1
        digest += row_digest(f"{outcome} {kind}", key, _get_row_version_id(kind, row))
        # Metrics have thousands of blocks, and their keys mean nothing to users.
        if kind != METRICS and counts[outcome] <= _MAX_LISTED_NAMES:
            names.setdefault(outcome, []).append(_get_row_display_name(kind, key, row))
    listed_names = {
        outcome: tuple(sorted(object_names))
        for outcome, object_names in names.items()
        if counts[outcome] <= _MAX_LISTED_NAMES
    }
    dropped, changed, returned = (counts[outcome] for outcome in ROW_OUTCOMES)
    return Loss(kind, dropped, changed, returned, listed_names, digest & FINGERPRINT_MASK)


def _find_differing_rows(
    kind: str, current_state: ArchiveContent, restored_state: ArchiveContent
) -> Iterator[tuple[str, str, bytes]]:
    """Yield (outcome, key, row) for each row that a restore drops, changes or brings back.

    The row is the current one, except that a row that is brought back comes from the archive.
    """
    before = current_state.view.tables.get(kind)
    after = restored_state.view.tables.get(kind)
    old_head = read_head(before) if is_application_table(kind) else None
    new_head = read_head(after) if is_application_table(kind) else None
    differing = _find_differing_table_rows(kind, current_state, restored_state)
    if old_head is None and new_head is None:
        yield from differing
        return
    # The copy of a `SnapshotHooks` counts as one row, because its chunks mean nothing to users.
    yield from (entry for entry in differing if not is_copy_key(entry[1]))
    if old_head is None:
        yield "returned", _SAVED_COPY, b""
    elif new_head is None or old_head.chunks != new_head.chunks:
        yield "changed" if new_head else "dropped", _SAVED_COPY, b""


def _find_differing_table_rows(
    kind: str, current_state: ArchiveContent, restored_state: ArchiveContent
) -> Iterator[tuple[str, str, bytes]]:
    before = current_state.view.tables.get(kind)
    after = restored_state.view.tables.get(kind)
    for old_rows, new_rows in _pair_differing_parts(before, after):
        for key, row in old_rows.items():
            other = new_rows.get(key)
            if other is None:
                yield "dropped", key, row
            elif row != other and _has_row_content_changed(
                kind, key, (current_state, row), (restored_state, other)
            ):
                yield "changed", key, row
        for key in new_rows.keys() - old_rows.keys():
            yield "returned", key, new_rows[key]


def _pair_differing_parts(
    before: TableView | None, after: TableView | None
) -> Iterator[tuple[Part, Part]]:
    """Yield the dicts in which two tables differ. A key is in the same dict of every table."""
    if before is not None and after is not None and before.fingerprint == after.fingerprint:
        return
    old_parts = [] if before is None else before.parts
    new_parts = [] if after is None else after.parts
    for old_rows, new_rows in zip_longest(old_parts, new_parts, fillvalue=Part()):
        if old_rows != new_rows:
            yield old_rows, new_rows


def _has_row_content_changed(
    kind: str, key: str, old: tuple[ArchiveContent, bytes], new: tuple[ArchiveContent, bytes]
) -> bool:
    """Return whether two rows differ in meaning, assuming so if one cannot be decrypted."""
    if kind == METRICS or is_application_table(kind):
        return True
    try:
        before, after = (
            decode_user_fields(side.keyring, kind, key, row) for side, row in (old, new)
        )
    except (ArchiveError, UndecodableValue):
        return True
    return not is_same_json(replace_non_json_values(before), replace_non_json_values(after))


def _get_row_version_id(kind: str, row: bytes) -> bytes:
    """Return bytes that identify the write that produced a row, ignoring status updates."""
    if kind == METRICS or is_application_table(kind):
        return row
    fields = unpack(row)
    return f"{fields['created_revision']} {fields['version']}".encode()


def _get_row_display_name(kind: str, key: str, row: bytes) -> str:
    """Return a row's name for display. For a token, that is its name instead of its key."""
    if kind != "acl":
        return key
    return (
        f"token {unpack(row)['name']}" if key.startswith(TOKEN_PREFIX) else describe_row(kind, key)
    )
