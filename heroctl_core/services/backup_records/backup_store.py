"""Read and write the backup history: runs, archives, copies and restore tests.

Every node reads the history from its local state, even without a quorum, because finding the newest
good backup matters most during an outage.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any, Final, TypeVar

from ...base.clock import is_future_dated
from ...base.codec import pack_canonical, unpack
from ...errors import CommandRejected
from ...state.cluster_commands import DeleteBackupRecord, PutBackupRecord
from ...state.rows import BACKUPS
from ...values.alerts import Acknowledgement
from ..access_control.authorization import LEADER, Actor
from ..reads import LOCAL, StateReader
from ..writes import CommandWriter
from .backup_actions import BackupActions, BackupCommands, refuse_backup_commands
from .backup_records import (
    Archive,
    Pruned,
    RestoreTest,
    RetentionHold,
    Run,
    Verdict,
    parse_run,
    to_json,
)
from .damage import Damage
from .declarations import (
    ACKNOWLEDGEMENTS,
    ARCHIVES,
    DAMAGE,
    HOLD,
    RESTORE_TESTS,
    RESTORED,
    RETENTION,
    RUNS,
    RecordFamily,
)
from .notifications import RecordNotifier

T = TypeVar("T")

NEW_MEMBER_MS: Final = 3_600_000  # How long `MEMBERS` and its alert call a member new.
_MAX_ATTEMPTS: Final = 5  # Concurrent writers may update the same record.


class Backups(BackupActions):
    """Backup runs, flushes and restore tests, and their history. Thread-safe.

    The history comes from this node's local state, so reading it works without a quorum.
    """

    def __init__(
        self,
        writer: CommandWriter,
        reader: StateReader,
        _open_commands: Callable[[Actor], BackupCommands] = refuse_backup_commands,
    ) -> None:
        super().__init__(_open_commands)
        self._writer = writer
        self._reader = reader
        self._notifier = RecordNotifier(reader._replicator)
        # The table's fingerprint and the parsed records, by prefix. Alerts and metrics poll every
        # few seconds, even while the engine hangs, so records are reloaded only after a change.
        self._cache: dict[str, tuple[int, dict[str, Any]]] = {}
        # The creation revision and parsed record of each stored row, by prefix.
        self._parsed_rows: dict[str, dict[bytes, tuple[int, Any]]] = {}
        self._unreadable_names: dict[str, tuple[str, ...]] = {}  # Record names, by prefix.

    def _require_complete_state(self) -> None:
        """Raise NoLeader if the history that a user asks for would look empty by mistake."""
        self._reader.wait_for_barrier("stale")

    def runs(self) -> list[Run]:
        """Return all backup runs, newest first by order of creation, not by timestamp."""
        return [*reversed(self._load_backup_records(RUNS).values())]

    def archives(self) -> list[Archive]:
        """Return the archives with their copies, newest first.

        Archives that a wrong clock dated in the future come last, because their age is unknown.
        """
        return self._sort_archives(self._load_backup_records(ARCHIVES))

    def _sort_archives(self, archives: Mapping[str, Archive]) -> list[Archive]:
        now_ms = self._reader.clock_ms()

        def sort_key_newest_first(archive: Archive) -> tuple[bool, int, int]:
            is_misdated = is_future_dated(archive.created_ms, now_ms)
            return is_misdated, -archive.created_ms, -archive.revision

        return sorted(archives.values(), key=sort_key_newest_first)

    def _recall_history(self) -> tuple[list[Archive], list[RestoreTest]] | None:
        """Return the archives and restore tests as any thread last read them, or None.

        Reading them requires the engine, but a status request must not wait if the engine hangs.
        """
        archives = self._cache.get(ARCHIVES.prefix)
        tests = self._cache.get(RESTORE_TESTS.prefix)
        if archives is None or tests is None:
            return None
        return self._sort_archives(archives[1]), [*reversed(tests[1].values())]

    def pruned(self) -> dict[str, Pruned]:
        """Return the result of the latest retention pass, by destination."""
        return dict(self._load_backup_records(RETENTION))

    def retention_hold(self) -> RetentionHold | None:
        """Return the hold that keeps pre-restore backups from being pruned, or None."""
        return HOLD.read(self)

    def restore_tests(self) -> list[RestoreTest]:
        """Return the finished restore tests, newest first."""
        return [*reversed(self._load_backup_records(RESTORE_TESTS).values())]

    def tested_ms(self) -> int:
        """Return when a restore test last passed, in Unix milliseconds, or 0 if none has."""
        tests = self.restore_tests()
        return next((test.ended_ms for test in tests if test.verdict is Verdict.PASSED), 0)

    def acknowledgements(self) -> list[Acknowledgement]:
        """Return the acknowledgements of all alerts, including resolved ones."""
        return [*self._load_backup_records(ACKNOWLEDGEMENTS).values()]

    def _run_created_at(self, revision: int) -> Run | None:
        """Return the run whose record was created at `revision`, or None."""
        for _, row in self._reader.view(LOCAL).by_name(BACKUPS, RUNS.prefix):
            fields = unpack(row)
            if fields["created_revision"] == revision:
                return parse_run(unpack(fields["record"]))
        return None

    def _confirm_actor(self, actor: Actor) -> Actor:
        """Check the token again, before a change that is not written with its permissions."""
        return self._writer.confirm_actor(actor)

    def _put_run(
        self,
        run: Run,
        before: Run | None = None,
        actor: Actor = LEADER,
        *,
        request_id: bytes | None = None,
    ) -> None:
        """Store a backup run if its record is still `before`, and wait for a quorum.

        Raises:
            Conflict: Another node has started or abandoned the run.
        """

        def replace_run_if_unchanged(stored: Mapping[str, Any] | None) -> Run:
            if (None if stored is None else parse_run(stored)) != before:
                raise CommandRejected("conflict", f"backup run {run.name} was changed concurrently")
            return run

        self._change(RUNS[run.name].name, replace_run_if_unchanged, actor, request_id=request_id)

    def _change_archive(
        self, name: str, change: Callable[[Archive | None], Archive | None], actor: Actor = LEADER
    ) -> None:
        """Update the record of an archive as `_change` does, and wait for a quorum."""
        ARCHIVES[name].change(self, change, actor)

    def _record(self, name: str) -> dict[str, Any] | None:
        """Return the backup record called `name` as JSON data, or None. Never blocks."""
        row = self._reader.find(BACKUPS, name, LOCAL)
        return None if row is None else unpack(row["record"])

    def _records(self, sort: str) -> dict[str, dict[str, Any]]:
        """Return the backup records with the name prefix `sort` as JSON, oldest first."""
        return {name: unpack(record) for name, record in self._read_encoded_backup_records(sort)}

    def _unreadable(self) -> tuple[str, ...]:
        """Return the names of the backup records that could not be parsed when last read."""
        return tuple(name for names in tuple(self._unreadable_names.values()) for name in names)

    def _read_encoded_backup_records(self, prefix: str) -> list[tuple[str, bytes]]:
        encoded_rows = self._reader.view(LOCAL).by_name(BACKUPS, prefix)
        rows = sorted(
            ((name, unpack(row)) for name, row in encoded_rows), key=_get_created_revision
        )
        return [(name, row["record"]) for name, row in rows]

    def _load_backup_records(self, family: RecordFamily[T]) -> dict[str, T]:
        """Return the parsed records of a family by key, skipping unreadable ones."""
        prefix = family.prefix
        fingerprint = self._reader.fingerprint(BACKUPS)
        cached = self._cache.get(prefix)
        if cached is None or cached[0] != fingerprint:
            self._cache[prefix] = cached = fingerprint, self._parse_backup_records(family)
        return cached[1]

    def _parse_backup_records(self, family: RecordFamily[T]) -> dict[str, T]:
        """Parse a family, oldest first. An old cluster has hundreds of unchanged rows to reuse."""
        prefix = family.prefix
        known = self._parsed_rows.get(prefix, {})
        parsed = {}
        rows = {}
        unreadable = []
        for name, row in self._reader.view(LOCAL).by_name(BACKUPS, prefix):
            try:
                parsed[row] = known.get(row) or _parse_row(family, row)
                rows[name.removeprefix(prefix)] = row
            except (AttributeError, KeyError, TypeError, ValueError):
                unreadable.append(name)
        self._parsed_rows[prefix] = parsed
        self._unreadable_names[prefix] = tuple(unreadable)
        keys = sorted(rows, key=lambda key: parsed[rows[key]][0])
        return {key: parsed[rows[key]][1] for key in keys}

    def _change(
        self,
        name: str,
        change: Callable[[dict[str, Any] | None], object | None],
        actor: Actor = LEADER,
        *,
        request_id: bytes | None = None,
    ) -> None:
        """Update one backup record with compare-and-swap, and wait for a quorum.

        `change` receives the current JSON data, or None, and returns JSON data, a type from
        backup_records.py, or None to delete the record. It is called again after a concurrent
        write.

        Raises:
            CommandRejected: The write was refused, or it conflicted five times.
            NoLeader: The record seems absent, but this node is still loading its state.
        """
        for attempt in range(1, _MAX_ATTEMPTS + 1):
            row = self._reader.find(BACKUPS, name, LOCAL if attempt == 1 else "linearizable")
            record = change(None if row is None else unpack(row["record"]))
            expect = 0 if row is None else row["revision"]
            if record is None and row is None:
                # A stale read raises while the node replays its log and may not have the record.
                if self._reader.find(BACKUPS, name, "stale") is None:
                    return
                continue
            command = (
                DeleteBackupRecord(name, expect)
                if record is None
                else PutBackupRecord(name, pack_canonical(to_json(record)), expect)
            )
            try:
                # A refused id stays refused, so only the first attempt can use it.
                self._writer.write(command, actor, request_id if attempt == 1 else None)
            except CommandRejected as error:
                if error.reason not in ("conflict", "not_found") or attempt == _MAX_ATTEMPTS:
                    raise
            else:
                return


def read_restored_revision(backups: Backups) -> int:
    """Return the revision at which the last restore continued, or 0. Never blocks."""
    record = RESTORED.read(backups)
    return 0 if record is None else int(record["revision"])


def list_damage(backups: Backups) -> dict[str, Damage]:
    """Return what is known to be damaged or lost, for each destination that has findings."""
    return dict(backups._load_backup_records(DAMAGE))


def read_damage(backups: Backups, destination: str) -> Damage:
    """Return the findings at a destination. Unlike `list_damage`, this never blocks."""
    return DAMAGE[destination].read(backups) or Damage()


def change_damage(backups: Backups, destination: str, change: Callable[[Damage], Damage]) -> None:
    """Update the findings at a destination and wait for a quorum, unless nothing changes.

    `change` receives the current findings and returns the new ones. It may be called several times.
    """

    def change_record(stored: Damage | None) -> Damage | None:
        damage = change(stored or Damage())
        return damage if damage.findings else None

    known = read_damage(backups, destination)
    if change(known) != known:
        DAMAGE[destination].change(backups, change_record)


def _parse_row(family: RecordFamily[T], row: bytes) -> tuple[int, T]:
    fields = unpack(row)
    return fields["created_revision"], family.parse(unpack(fields["record"]))


def _get_created_revision(row: tuple[str, dict[str, Any]]) -> int:
    return int(row[1]["created_revision"])
