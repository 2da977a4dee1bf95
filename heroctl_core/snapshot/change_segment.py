"""A piece of continuous backup: the changes between two revisions, in one small encrypted file.

docs/archive-format.md, "Changes", has the bytes. Like an archive it says in clear only whose it is
and of which revisions. It must not know where pieces are kept, nor how a state is made of them.
"""

from __future__ import annotations

import hashlib
import json
import secrets
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Final, NamedTuple

from .. import limits
from ..base.codec import pack_frame, pack_list, unpack
from ..crypto.keys import BackupKey
from ..crypto.sealed import Keyring
from ..crypto.stream import ChunkSealer, open_chunks
from ..errors import Damaged, NoKey, NotAnArchive, Truncated, UsageError
from ..state.extensions import is_extension
from ..state.rows import KINDS
from ..state.secrets import KEYRING_KEY
from ..state.tables import row_digest
from ..version import __version__
from .file_keys import FILE_KEY_BYTES, FileKeys, KeySlot, Wrapper, open_file_key, read_slots
from .manifest import read_lineage, read_writer, too_new
from .sections import compress, inflate
from .strict_json import load_json, read_text, read_uint

FORMAT: Final = 1
KINDS_OF_CHANGES: Final = frozenset(KINDS) - {"metrics"}  # and those of extensions
_SECTION: Final = 1  # the number under which the only stream is sealed
_KEYRING: Final = "keyring"
_WHERE: Final = "continuous backup keeps them at a destination, in changes/"
_START: Final = b'{"format":'
_FEED_BYTES: Final = limits.MIB

RowChange = tuple[str, str, bytes | None]  # kind, key, row; None: it was deleted


class Step(NamedTuple):
    """What one revision changed, in the order of the writes; `time_ms` is the cluster's then."""

    revision: int
    time_ms: int
    changes: tuple[RowChange, ...]


@dataclass(frozen=True, slots=True)
class PieceHead:
    """What a piece says in clear: it holds what came above the revision `after`, up to `revision`.
    `lineage` has the pairs (generation, restore id), the oldest first."""

    cluster_id: str
    lineage: tuple[tuple[int, str], ...]
    epoch: int
    after: int
    revision: int


@dataclass(frozen=True, slots=True)
class Piece:
    """The changes, and what the state is at `head.revision`: its time, the real time then (see
    Replicator.clock_ms), the versions of extensions, the head of the audit log, and the
    fingerprints by kind; one without rows may be missing.

    `steps` ascend; a revision that changed no row needs none. As in an archive a row of the keyring
    is the keyring itself, in clear.
    """

    head: PieceHead
    time_ms: int
    real_ms: int
    versions: Mapping[str, int]
    audit_head: bytes
    fingerprints: Mapping[str, int]
    steps: tuple[Step, ...]


def write_piece(
    piece: Piece,
    keyring: Keyring | None,
    wrappers: Sequence[Wrapper],
    opened: Callable[[bytes], Keyring | None],
) -> bytes:
    """The file; each of `wrappers` opens it. NoKey without any, UsageError for more changes than a
    file holds.

    `piece` has rows, versions and fingerprints as the state machine gives them. `keyring` is that
    of its last revision; `opened` gives the one in a row of the table of keyrings.
    """
    if not wrappers:
        raise NoKey("continuous backup needs a backup key")
    piece = _as_archived(piece, keyring, opened)
    file_keys = FileKeys.of(secrets.token_bytes(FILE_KEY_BYTES))
    head = _head_line(piece.head, file_keys, wrappers)
    sealer = ChunkSealer(file_keys.data, _SECTION, hashlib.sha256(head).digest())
    try:
        if unknown := _check(piece):
            raise ValueError(f"{', '.join(unknown)} cannot be among them")
        sealed = [sealer.feed(part) for part in compress(_plain(piece))]
    except ValueError as error:
        raise UsageError(f"these changes cannot be stored: {error}") from error
    return b"".join([head, *sealed, sealer.finish()])


def head_of(data: bytes, place: str = "changes") -> PieceHead:
    """What a file says of itself, which nothing proves without a key. NotAnArchive, Truncated,
    Damaged, UnsupportedVersion; `place` begins each message."""
    return _outside(data, place).head


def read_key_ids(data: bytes, place: str = "changes") -> tuple[str, ...]:
    """Return the ids of the keys that open a segment, given at least its first line."""
    return tuple(slot.key_id for slot in _outside(data, place).slots)


def read_piece(data: bytes, keys: Sequence[BackupKey], place: str = "changes") -> Piece:
    """The piece, each byte of it authenticated. Errors as head_of, and NoKey and WrongKey."""
    outside = _outside(data, place)
    file_keys = open_file_key(outside.slots, keys, place)
    if file_keys.commit.hex() != outside.key_check:
        raise Damaged(f"{place}: the wrapped key is that of another file")
    body = memoryview(data)[len(outside.line) :]
    chunks = open_chunks(
        file_keys.data,
        _SECTION,
        hashlib.sha256(outside.line).digest(),
        lambda start, size: bytes(body[start : start + size]),
        len(body),
        place,
    )
    try:
        plain = b"".join(_bounded(inflate(chunks, place)))
        facts, *steps = unpack(plain, max_bytes=limits.CHANGES_BYTES, use_list=False)
        time_ms, real_ms, versions, audit_head, digests = facts
        fingerprints = {kind: int.from_bytes(digest) for kind, digest in digests.items()}
        in_order = tuple(Step(*step) for step in steps)
        piece = Piece(outside.head, time_ms, real_ms, versions, audit_head, fingerprints, in_order)
        unknown = _check(piece)
    except (ValueError, TypeError, AttributeError) as error:
        raise Damaged(f"{place}: not the changes that heroctl writes: {error}") from error
    if unknown:
        raise too_new(place, f"this heroctl knows no {', '.join(unknown)}", outside.writer)
    return piece


@dataclass(frozen=True, slots=True)
class _Outside:
    """What a file has in front of its sealed part: one line, with its line feed."""

    line: bytes
    head: PieceHead
    writer: str
    key_check: str
    slots: tuple[KeySlot, ...]


def _head_line(head: PieceHead, file_keys: FileKeys, wrappers: Sequence[Wrapper]) -> bytes:
    tree = {
        "format": FORMAT,
        "heroctl_version": __version__,
        "cluster_id": head.cluster_id,
        "lineage": head.lineage,
        "epoch": head.epoch,
        "after": head.after,
        "revision": head.revision,
        "key_check": file_keys.commit.hex(),
        "keys": file_keys.slots_for(wrappers),
    }
    return json.dumps(tree, separators=(",", ":")).encode() + b"\n"


def _outside(data: bytes, place: str) -> _Outside:
    if not data.startswith(_START):
        raise NotAnArchive(f"{place}: changes not of heroctl", hint=_WHERE)
    end = data.find(b"\n", 0, limits.ARCHIVE_JSON_BYTES) + 1
    if not end:
        raise Truncated(f"{place}: its first line has no end")
    try:
        tree = load_json(data[:end])
        writer = read_writer(tree, place, FORMAT)
        head = PieceHead(
            read_text(tree, "cluster_id"),
            read_lineage(tree),
            read_uint(tree, "epoch"),
            read_uint(tree, "after"),
            read_uint(tree, "revision"),
        )
        if head.after >= head.revision:
            raise ValueError("revision is not above after")
        check, slots = read_text(tree, "key_check"), read_slots(tree, place)
    except ValueError as error:
        raise Damaged(f"{place}: first line: {error}") from error
    return _Outside(data[:end], head, writer, check, slots)


def _as_archived(
    piece: Piece, keyring: Keyring | None, opened: Callable[[bytes], Keyring | None]
) -> Piece:
    """The same as an archive has it: without what is in none, and with the keyring in clear."""
    prints = {kind: found for kind, found in piece.fingerprints.items() if _is_known(kind)}
    if keyring is not None:
        prints[_KEYRING] = row_digest(_KEYRING, KEYRING_KEY, keyring.export())
    steps = tuple(
        step._replace(changes=tuple(_in_clear(change, opened) for change in step.changes))
        if any(kind == _KEYRING for kind, _, _ in step.changes)
        else step
        for step in piece.steps
    )
    return replace(piece, fingerprints=prints, steps=steps)


def _in_clear(change: RowChange, opened: Callable[[bytes], Keyring | None]) -> RowChange:
    kind, key, row = change
    if kind != _KEYRING or row is None or (keyring := opened(row)) is None:
        return change
    return kind, key, keyring.export()


def _is_known(kind: str) -> bool:
    return kind in KINDS_OF_CHANGES or is_extension(kind)


def _check(piece: Piece) -> list[str]:
    """The kinds that this release does not know; ValueError or TypeError for what no state machine
    tells."""
    if type(piece.real_ms) is not int or type(piece.audit_head) is not bytes:
        raise ValueError("no time, or no head of the audit log")
    kinds = {*piece.fingerprints, *piece.versions}
    last, last_ms = piece.head.after, 0
    for revision, time_ms, changes in piece.steps:
        if not (last < revision <= piece.head.revision and last_ms <= time_ms <= piece.time_ms):
            raise ValueError(f"revision {revision} is not in its place")
        last, last_ms = revision, time_ms
        for kind, key, row in changes:
            if type(key) is not str or not (row is None or type(row) is bytes):
                raise ValueError(f"revision {revision}: a change is not of a text and bytes")
            kinds.add(kind)
    return sorted(kind for kind in kinds if not _is_known(kind))


def _plain(piece: Piece) -> Iterator[bytes]:
    """The content before it is compressed, in parts of about a MiB."""
    prints = {kind: found.to_bytes(32) for kind, found in piece.fingerprints.items()}
    facts = (piece.time_ms, piece.real_ms, piece.versions, piece.audit_head, prints)
    waiting, size = [], 0
    for part in _bounded(pack_list(1 + len(piece.steps), (facts, *piece.steps), pack_frame)):
        waiting.append(part)
        size += len(part)
        if size >= _FEED_BYTES:
            yield b"".join(waiting)
            waiting, size = [], 0
    yield b"".join(waiting)


def _bounded(parts: Iterable[bytes]) -> Iterator[bytes]:
    """The same; ValueError beyond what one file holds."""
    size = 0
    for part in parts:
        size += len(part)
        if size > limits.CHANGES_BYTES:
            raise ValueError(f"more than {limits.CHANGES_BYTES} bytes of changes")
        yield part
