"""The state machine: commands in the order of the log in, outcomes and rows out.

Equal commands and stamps give equal rows, outcomes and fingerprints on every node. One thread
applies; `get` and everything on a view are safe from any thread.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass, replace
from itertools import groupby
from operator import itemgetter
from typing import Final

from .. import limits
from ..errors import StateDefect
from . import acl, backups, ingress, locks, metrics, staging
from .audit import LEFT_OUT, Audit
from .cluster_commands import CommitRestore
from .commands import CloseKeyring, PutKeyring, ResealSecret
from .envelope import UnknownKind, open_envelope
from .events import History
from .extensions import Extension, is_extension
from .journal import Journal, rows_print
from .lock_commands import BreakLock, DropLocks, TakeLock
from .outcome import Applied, Outcome, Rejected, Stamp
from .requests import Requests
from .rows import BACKUPS, KINDS, NOT_ARCHIVED, Lease, Refused, Rows
from .rules import RULES
from .table_view import TableView
from .tables import STAGED, Table

Row = tuple[str, str, bytes]  # kind, key, row

# What watchers do not hear of: keyring and cipher texts are nobody's business, and a restore begins
# a new history.
_UNWATCHED: Final = frozenset(
    command.kind for command in (CloseKeyring, CommitRestore, PutKeyring, ResealSecret)
)
_PLACES: Final = frozenset({*KINDS, *NOT_ARCHIVED, staging.RESTORE})  # of our own rows
# What no backup has.
_NOT_KEPT: Final = frozenset(command.kind for command in (BreakLock, DropLocks, TakeLock))


@dataclass(frozen=True, slots=True)
class View:
    """Everything at one revision; immutable, for any thread."""

    revision: int
    epoch: int
    time_ms: int
    tables: dict[str, TableView]

    @property
    def kinds(self) -> tuple[str, ...]:
        """The kinds, in the order of the sections of an archive; then backups, locks and extensions
        that have rows: a node of an older release can load a dump without them."""
        used = {kind for kind, table in self.tables.items() if table.count}
        return (*KINDS, *sorted(used.difference(KINDS)))

    def get(self, kind: str, key: str) -> bytes | None:
        """One row, or None."""
        return self.tables[kind].get(key)

    def items(self, kind: str, prefix: str = "") -> Iterator[tuple[str, bytes]]:
        """Key and row, in the order of shard and key."""
        return self.tables[kind].items(prefix)

    def by_name(
        self,
        kind: str,
        prefix: str = "",
        after: str | None = None,
        before: str | None = None,
    ) -> Iterator[tuple[str, bytes]]:
        """Key and row in the order of the keys; see TableView.by_name."""
        return self.tables[kind].by_name(prefix, after, before)

    @property
    def versions(self) -> dict[str, int]:
        """Of the extensions that wrote rows, by kind, where it is known."""
        return _versions(self.tables)

    def rows(self) -> Iterator[Row]:
        """Every row, kind by kind."""
        for kind, table in self.tables.items():
            for key, row in table.items():
                yield kind, key, row

    def release(self, pause: Callable[[], None]) -> None:
        """Gives the rows back when nobody needs the view any more; see TableView.release."""
        for table in self.tables.values():
            table.release(pause)

    def count(self, kind: str, prefix: str = "") -> int:
        """How many rows, or how many whose keys begin so."""
        return self.tables[kind].number_of(prefix)

    def fingerprint(self, kind: str) -> int:
        """The sum modulo 2^256 of sha256 over kind, key and row."""
        return self.tables[kind].fingerprint


@dataclass(frozen=True, slots=True)
class DumpState:
    """All that a node needs to go on from here: a view, the request table and the audit log."""

    view: View
    requests: Requests
    audit: Audit

    def request_bytes(self, pause: Callable[[], None] = lambda: None) -> bytes:
        """The request table; takes a while, so not on the engine's thread."""
        return self.requests.to_bytes(pause)


class StateMachine:
    """The replicated state of one node."""

    def __init__(self) -> None:
        self._rows = Rows()
        self._requests = Requests()
        self.audit = Audit()  # for the thread that applies; a copy is for others
        self.history = History()  # each load begins a new one
        self.journal: Journal | None = None  # for who needs it: see keep_journal
        self._awaited: str | None = None  # a restore: `replaced` will tell what it found
        self._replaced: View | None = None

    @property
    def extensions(self) -> tuple[Extension, ...]:
        """Whose calls this machine can apply."""
        return tuple(self._rows.extensions.values())

    def register(self, extensions: Iterable[Extension]) -> None:
        """Makes calls of these extensions known, before the first one is applied."""
        self._rows.register(extensions)

    @property
    def revision(self) -> int:
        """Rises by one with each command that was applied."""
        return self._rows.revision

    @property
    def time_ms(self) -> int:
        """The newest time of an entry; never goes back."""
        return self._rows.time_ms

    @property
    def epoch(self) -> int:
        """Rises with each generation and each restore into a running cluster."""
        return self._rows.epoch

    @property
    def is_paused(self) -> bool:
        """Whether what a leader does on its own – backups, expiry, retention, alerts – rests, from
        a restore that asked for it until `heroctl cluster resume`; from any thread."""
        return self.get(BACKUPS, backups.PAUSED) is not None

    @property
    def is_rehearsal(self) -> bool:
        """Whether this cluster was restored as a rehearsal, and so must never write to a backup
        destination or send an alert. Any thread may ask."""
        return self.get(BACKUPS, backups.REHEARSAL) is not None

    @property
    def series(self) -> list[str]:
        """What the keys of each metric series begin with; from any thread."""
        return list(self._rows.series_blocks)

    @property
    def administrators(self) -> frozenset[str]:
        """What the tokens name that can manage the cluster, empty when there is none; see
        permissions.py."""
        return frozenset(self._rows.administrators)

    @property
    def leases(self) -> Mapping[bytes, Lease]:
        """Those that hold a lock; for the thread that applies."""
        return self._rows.leases

    @property
    def lock_changes(self) -> int:
        """Another number than before when a lock was taken or let go since."""
        return self._rows.lock_changes

    @property
    def restoring(self) -> tuple[str, int] | None:
        """The restore into this cluster that is under way, and when its newest rows came."""
        return staging.under_way(self._rows)

    def await_restore(self, restore: str) -> None:
        """From now on `replaced` has what this restore into the cluster found, once it is done."""
        self._awaited, self._replaced = restore, None

    def replaced(self, restore: str) -> View | None:
        """The state in the moment before this restore, which was awaited, was put in place; given
        once, and not kept after that. None when this machine did not see it: it was loaded since.
        """
        if self._awaited != restore:
            return None
        view, self._awaited, self._replaced = self._replaced, None, None
        return view

    def apply(self, command: bytes, stamp: Stamp) -> Outcome:
        """The outcome of one encoded envelope. Raises StateDefect for a kind that this release
        does not know; bytes that are no envelope at all are refused, the same on every node."""
        rows = self._rows
        if stamp.time_ms > rows.time_ms:
            rows.time_ms = stamp.time_ms
        try:
            kind, rows.rules, request_id, request_ms, actor, source, body = open_envelope(command)
        except UnknownKind as unknown:
            raise StateDefect(f"log index {stamp.index}: {unknown}") from unknown
        except ValueError as error:
            return Rejected("invalid", _cut(str(error)), rows.revision)
        requests = self._requests
        first = requests.outcome(request_id)
        if first is not None:
            return first
        if requests.is_expired(request_ms, rows.time_ms):
            return Rejected("request_expired", _expired(request_ms, rows.time_ms), rows.revision)
        outcome: Outcome
        is_watched = kind not in _UNWATCHED
        before = None if is_watched or kind != CommitRestore.kind else self.view()
        try:
            RULES[kind](rows, body)
        except Refused as refusal:
            outcome = Rejected(refusal.reason, _cut(refusal.message), rows.revision)
        else:
            rows.revision += 1
            if before is not None:
                self._forget_changes()
                if body[0] == self._awaited:
                    self._replaced = before
            if rows.events:
                if is_watched:
                    self.history.extend(rows.events)
                if self.journal is not None and kind not in _NOT_KEPT:
                    self.journal.note(rows.time_ms, rows.events)
                rows.events.clear()
            outcome = Applied(rows.revision)
        requests.record(request_id, request_ms, rows.time_ms, outcome)
        if rows.rules >= 2 and kind not in LEFT_OUT:
            self.audit.add(rows.time_ms, actor, source, kind, body, outcome)
        return outcome

    def keep_journal(self) -> Journal:
        """The journal, which begins now unless there is one; called by the thread that applies."""
        if self.journal is None:
            self.journal = Journal(self.revision, rows_print(self.epoch, self.fingerprints()))
        return self.journal

    def _forget_changes(self) -> None:
        """Other rows are there now, and nobody can say how they came to be."""
        revision = self._rows.revision
        self.history = History(revision)
        if self.journal is not None:
            self.journal = Journal(revision, on_full=self.journal.on_full)

    def first_outcome(self, request_id: bytes) -> Outcome | None:
        """Return the remembered outcome of a request, or None."""
        return self._requests.outcome(request_id)

    def has_answered(self, request_id: bytes) -> bool:
        """Whether a repeated request gets its first outcome; from any thread."""
        return self._requests.outcome(request_id) is not None

    def get(self, kind: str, key: str) -> bytes | None:
        """One row, or None; from any thread."""
        return self._rows.tables[kind].get(key)

    def current_rows(self, kind: str) -> TableView:
        """The rows of one kind as they are, now and later. From any thread, but only `get` is safe
        while others write."""
        return replace(self._rows.tables[kind].current_rows(), stands_still=False)

    @property
    def size_bytes(self) -> int:
        """Of all rows together."""
        return self._rows.size_bytes

    def count(self, kind: str) -> int:
        """How many rows."""
        return self._rows.tables[kind].count

    def fingerprint(self, kind: str) -> int:
        """The sum modulo 2^256 of sha256 over kind, key and row."""
        return self._rows.tables[kind].fingerprint

    def fingerprints(self) -> dict[str, int]:
        """The fingerprint of every kind that has rows."""
        tables = self._rows.tables
        return {kind: table.fingerprint for kind, table in tables.items() if table.count}

    @property
    def versions(self) -> dict[str, int]:
        """See View.versions."""
        return _versions(self._rows.tables)

    def view(self) -> View:
        """Everything as it is now, in some microseconds; called by the thread that applies."""
        rows = self._rows
        tables = {kind: table.view() for kind, table in rows.tables.items()}
        return View(rows.revision, rows.epoch, rows.time_ms, tables)

    def dump(self) -> DumpState:
        """Everything, also what is in no archive; called by the thread that applies."""
        return DumpState(self.view(), self._requests.copy(), self.audit.copy())

    def load(
        self,
        rows: Iterable[Row],
        *,
        revision: int,
        epoch: int,
        time_ms: int,
        fingerprints: Mapping[str, int] | None = None,
        versions: Mapping[str, int] | None = None,
    ) -> None:
        """Takes the rows of an archive in place of all; only the audit log stays. The request table
        is empty then. `fingerprints`: those of each kind, where they are known to be right;
        `versions`: of the extensions that wrote rows, by kind.

        ValueError for a kind that is neither ours nor an extension's and for a key that comes
        twice, StateDefect for a row that no machine built, or that a newer version of an extension
        wrote; the state is then as before.
        """
        loaded = _filled(
            rows, Rows(revision=revision, epoch=epoch, time_ms=time_ms), fingerprints or {}
        )
        for kind, version in (versions or {}).items():
            if kind in loaded.tables:
                loaded.tables[kind].version = version
        loaded.register(self.extensions)
        self._rows = loaded
        self._requests = Requests()
        self._forget_changes()

    def load_dump(
        self,
        rows: Iterable[Row],
        requests: bytes,
        audit: bytes,
        *,
        revision: int,
        epoch: int,
        time_ms: int,
        fingerprints: Mapping[str, int] | None = None,
        versions: Mapping[str, int] | None = None,
    ) -> None:
        """Takes a dump in place of everything. `requests` is DumpState.request_bytes(), `audit`
        DumpState.audit.to_bytes(), empty in a dump from before there was an audit log. The rest is
        as in `load`."""
        table, log = Requests.from_bytes(requests), Audit.from_bytes(audit) if audit else Audit()
        self.load(
            rows,
            revision=revision,
            epoch=epoch,
            time_ms=time_ms,
            fingerprints=fingerprints,
            versions=versions,
        )
        self._requests, self.audit = table, log


def _versions(tables: Mapping[str, Table | TableView]) -> dict[str, int]:
    found = tables.items()
    return {kind: table.version for kind, table in found if table.count and table.version}


def _filled(source: Iterable[Row], rows: Rows, fingerprints: Mapping[str, int]) -> Rows:
    """`rows` with everything from `source`, totals and references counted anew."""
    for kind, of_kind in groupby(source, itemgetter(0)):
        place = kind.removeprefix(STAGED)
        if place not in _PLACES and not is_extension(place):
            raise ValueError(f"section {kind} is not known to this release")
        rows.fill(kind, map(itemgetter(1, 2), of_kind), fingerprints.get(kind))
    rows.count_anew()
    try:
        ingress.rebuild_references(rows)
        acl.rebuild_references(rows)
        metrics.rebuild_series_blocks(rows)
        locks.rebuild_leases(rows)
    except (KeyError, TypeError) as error:
        raise StateDefect(f"a row lacks a field: {error}") from error
    return rows


def _cut(message: str) -> str:
    """Return the message as encodable text of at most limits.MESSAGE_BYTES: dumps store it."""
    data = message.encode(errors="backslashreplace")
    if len(data) <= limits.MESSAGE_BYTES:
        return data.decode()
    return data[: limits.MESSAGE_BYTES - 3].decode(errors="ignore") + "..."


def _expired(request_ms: int, now_ms: int) -> str:
    age_s = max(0, now_ms - request_ms) // 1000
    return f"the request was made {age_s} s ago, its outcome is not kept any more"
