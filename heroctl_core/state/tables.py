"""A copy-on-write table of encoded rows with an incrementally updated fingerprint.

Archives and Raft snapshots store rows by shard. In memory each shard is split into several dicts,
because the first write after a view copies one dict, and sixteen such writes in one event-loop
iteration should not block the engine for 20 ms.

The table does not interpret rows. The garbage collector does not track dicts of text to bytes or
tuples of text, so a million rows cause no collection pauses.
"""

from __future__ import annotations

import weakref
import zlib
from collections.abc import Iterable
from hashlib import sha256
from itertools import islice
from typing import Final

from .key_order import KeyJournal
from .table_view import (
    NO_KEYS,
    PART_COUNT,
    Part,
    SortedKeys,
    TableView,
    build_sorted_key_caches,
    part_index_for_key,
)

FINGERPRINT_MASK: Final = (1 << 256) - 1  # Fingerprints are sums modulo 2^256.
STAGED: Final = "staged-"  # the name prefix of tables that a restore has not yet committed
_FILL_ROWS: Final = 500
_HASH_STEP_BYTES: Final = 2047
_KEYS_SEARCHED_PER_CHANGE: Final = 50  # in the time that it takes to update the order of keys
_NOTED_KEYS: Final = 4096  # The journal keeps this many changes, and a quarter as many as rows.


def row_digest(kind: str, key: str, row: bytes) -> int:
    """Return the SHA-256 hash of a row's kind, key and content as an integer.

    A table's fingerprint is the sum of these hashes modulo 2^256. The kind is terminated by a zero
    byte and the key is prefixed with its length, so different triples never produce the same input.
    """
    name = key.encode()
    head = _digest_prefix(kind)
    return _hash_to_integer(head + len(name).to_bytes(4) + name + row)


def _hash_to_integer(data: bytes) -> int:
    """Return the SHA-256 hash of `data` without releasing the GIL.

    hashlib releases it for longer input, which a row with its history usually is. In a busy
    process, getting it back takes much longer than the hash.
    """
    if len(data) <= _HASH_STEP_BYTES:
        return int.from_bytes(sha256(data).digest())
    digest = sha256(data[:_HASH_STEP_BYTES])
    for start in range(_HASH_STEP_BYTES, len(data), _HASH_STEP_BYTES):
        digest.update(data[start : start + _HASH_STEP_BYTES])
    return int.from_bytes(digest.digest())


def sum_row_digests(kind: str, rows: Iterable[tuple[str, bytes]]) -> int:
    """Return the sum of `row_digest` over rows of one kind, not reduced modulo 2^256.

    This is a third faster than separate calls. Pass rows in batches, as all digests are held in
    memory.
    """
    head = _digest_prefix(kind)
    to_integer = int.from_bytes
    digests = [
        sha256(head + len(name := key.encode()).to_bytes(4) + name + row).digest()
        for key, row in rows
    ]
    return sum(map(to_integer, digests))


def _digest_prefix(kind: str) -> bytes:
    """Return the bytes that precede each row of a table in the input of the row's hash.

    A table staged for a restore uses the name it will have after the commit, so that its rows need
    not be hashed again.
    """
    return b"%b\0" % kind.removeprefix(STAGED).encode()


class Table:
    """The rows of one kind. One thread writes; others read through views or isolation.py."""

    __slots__ = (
        *("_digest_prefix", "_orders", "_shared", "_views"),
        *("count", "fingerprint", "journal", "kind", "parts", "size_bytes", "version"),
    )

    def __init__(self, kind: str) -> None:
        self.kind = kind
        self._digest_prefix = _digest_prefix(kind)
        # Most tables stay empty, and so many new dicts would soon cause a full garbage collection.
        self.parts: list[Part] = [{}] * PART_COUNT
        self._orders = [NO_KEYS] * PART_COUNT
        self.journal = KeyJournal()
        self.count = self.size_bytes = 0  # The size counts rows but not keys.
        self.fingerprint = 0
        self.version = 0  # the newest extension version that wrote here; 0 if built in or unknown
        self._shared = bytearray(b"\x01" * PART_COUNT)  # 1 if a view or part may share the dict
        self._views: weakref.WeakSet[TableView] = weakref.WeakSet()

    @staticmethod
    def from_view(view: TableView) -> Table:
        """Return a private copy of a table. It shares its dicts with `view`, which must be kept."""
        table = Table(view.kind)
        table.parts = view.parts.copy()
        table._orders = list(view.orders or build_sorted_key_caches())
        table.journal = KeyJournal(view._get_order)
        table.count = view.count
        table.fingerprint = view.fingerprint
        table.version = view.version
        table._shared = bytearray(b"\x01" * PART_COUNT)
        table._views.add(view)
        return table

    def get(self, key: str) -> bytes | None:
        """Return the row for `key`, or None."""
        # `part_index_for_key` is inlined for speed.
        return self.parts[zlib.crc32(key.encode()) % PART_COUNT].get(key)

    def put(self, key: str, row: bytes) -> None:
        """Insert or replace one row and update the fingerprint."""
        name = key.encode()
        part_index = (
            zlib.crc32(name) % PART_COUNT
        )  # `part_index_for_key` would encode the key again.
        part = (
            self._get_writable_part(part_index)
            if self._shared[part_index]
            else self.parts[part_index]
        )
        old = part.get(key)
        head = self._digest_prefix + len(name).to_bytes(4) + name
        change = _hash_to_integer(head + row)
        if old is None:
            self.count += 1
            self._note_changed_key(part_index, key)
        else:
            change -= _hash_to_integer(head + old)
            self.size_bytes -= len(old)
        self.size_bytes += len(row)
        part[key] = row
        self.fingerprint = (self.fingerprint + change) & FINGERPRINT_MASK

    def bulk_load(self, rows: Iterable[tuple[str, bytes]], fingerprint: int | None = None) -> None:
        """Bulk-insert new rows, or raise ValueError for a duplicate key.

        This takes half the time of calling `put`, or a sixth if their `fingerprint` is given.
        """
        source = iter(rows)
        crc32 = zlib.crc32
        digest_total = 0
        changed_parts: dict[int, Part] = {}
        while batch := list(islice(source, _FILL_ROWS)):
            for key, row in batch:
                # `part_index_for_key` is inlined for speed.
                part_index = crc32(key.encode()) % PART_COUNT
                part = changed_parts.get(part_index)
                if part is None:
                    part = changed_parts[part_index] = self._get_writable_part(part_index)
                    self._orders[part_index] = SortedKeys()
                if key in part:
                    raise ValueError(f"{self.kind} {key} appears twice")
                part[key] = row
            self.count += len(batch)
            self.journal.forget(len(self.journal.notes[1]) + len(batch))
            self.size_bytes += sum([len(row) for _, row in batch])
            if fingerprint is None:
                digest_total += sum_row_digests(self.kind, batch)
        self.fingerprint = (self.fingerprint + (fingerprint or digest_total)) & FINGERPRINT_MASK

    def delete(self, key: str) -> bytes:
        """Delete an existing row and return its content."""
        part_index = part_index_for_key(key)
        old = self._get_writable_part(part_index).pop(key)
        self._note_changed_key(part_index, key)
        self.count -= 1
        self.size_bytes -= len(old)
        self.fingerprint = (self.fingerprint - row_digest(self.kind, key, old)) & FINGERPRINT_MASK
        return old

    def delete_all(self, rows: Part) -> None:
        """Delete existing rows, given with their content. This is faster than `delete`."""
        digest_total = 0
        changed_parts: dict[int, Part] = {}
        for key, row in rows.items():
            name = key.encode()
            part_index = zlib.crc32(name) % PART_COUNT
            part = changed_parts.get(part_index)
            if part is None:
                part = changed_parts[part_index] = self._get_writable_part(part_index)
                self._orders[part_index] = SortedKeys()
            del part[key]
            self.size_bytes -= len(row)
            head = self._digest_prefix + len(name).to_bytes(4) + name
            digest_total += _hash_to_integer(head + row)
        self.count -= len(rows)
        self.fingerprint = (self.fingerprint - digest_total) & FINGERPRINT_MASK
        self.journal.notes[1].extend(rows)  # The next single change forgets any excess.

    def find_rows(self, prefix: str, limit: int) -> Part:
        """Return all rows under a prefix, or at least `limit`. Only the writer may call this.

        Unlike a view, it never sorts the whole table, which takes ten times as long as a search.
        """
        max_changes = self.count // _KEYS_SEARCHED_PER_CHANGE
        order = self.journal.derive_order(self.change_count, self.get, max_changes)
        if order is not None:
            self.journal.keep(order)
            return dict(islice(self.current_rows().by_name(prefix), limit))
        rows: Part = {}
        for part in self.parts:
            keys = list(part)  # Copying them first saves time, because it fills the CPU cache.
            rows.update({key: part[key] for key in keys if key.startswith(prefix)})
            if len(rows) >= limit:
                break
        return rows

    def view(self) -> TableView:
        """Return an immutable view, in microseconds. Only the writing thread may call this."""
        view = self.current_rows()
        self._shared = bytearray(b"\x01" * PART_COUNT)
        self._views.add(view)
        return view

    def current_rows(self) -> TableView:
        """Return a view without copy-on-write protection, valid only until the next write."""
        parts = self.parts.copy()
        orders = self._orders.copy()
        totals = self.count, self.fingerprint, self.version
        return TableView(self.kind, parts, *totals, orders, True, self.journal, self.change_count)

    @property
    def change_count(self) -> int:
        """The number of keys that have been added or removed."""
        forgotten, keys = self.journal.notes
        return forgotten + len(keys)

    def _note_changed_key(self, part_index: int, key: str) -> None:
        self._orders[part_index] = SortedKeys()
        keys = self.journal.notes[1]
        keys.append(key)
        if len(keys) > 2 * _NOTED_KEYS + self.count // 2:
            self.journal.forget(len(keys) // 2)

    def _get_writable_part(self, part_index: int) -> Part:
        """Return one of the table's dicts for writing, copying it first if it is shared."""
        if self._shared[part_index]:
            if len(self._views) or not self.parts[part_index]:
                self.parts[part_index] = self.parts[part_index].copy()
            self._shared[part_index] = 0
        return self.parts[part_index]
