"""What the cluster remembers of its backups, read and written as the values of
catalogue/backup_records.py.

Every node reads its own copy, also without a quorum: what the newest good backup is has to be known
most of all when nothing else works.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any, Final, TypeVar

from ..base.clock import is_misdated
from ..base.codec import pack_canonical, unpack
from ..errors import CommandRejected
from ..state.cluster_commands import DeleteBackupRecord, PutBackupRecord
from ..state.rows import BACKUPS
from .access_control.authorization import LEADER, Actor
from .backup_records import (
    Acknowledgement,
    Archive,
    Pruned,
    RestoreTest,
    RetentionHold,
    Run,
    Verdict,
    acknowledgement_of,
    archive_of,
    parse_hold,
    pruned_of,
    restore_test_of,
    run_of,
    to_json,
)
from .reads import Reader
from .writes import Writer

T = TypeVar("T")

RUNS: Final = "run/"  # prefix of the names of records, as the others here
ARCHIVES: Final = "archive/"
TESTS: Final = "test/"
RETENTION: Final = "retention/"
HOLD: Final = "hold"  # see RetentionHold
CHANGES: Final = "changes/"  # followed by a destination: how far continuous backup is there
FLUSH: Final = "flush"  # see backup/continuous/flush.py
ORIGIN: Final = "origin"  # of the restore that starts `epoch`: `forced`, or the `source` cluster id
REPLACES: Final = "replaces"  # the timelines that were given up: see backup/timeline_monitor.py
CONFLICT: Final = "conflict"  # exists while `restore --latest` would not select this cluster
TROUBLE: Final = "trouble/"  # the same: what is wrong with the changes that are there
KEYS: Final = "key/"  # followed by the id of a backup key of which somebody has shown a copy
ALERTS: Final = "alert/"  # who is on one
TESTED: Final = "drill"  # which member restores the backup of another cluster here, for a test
_TRIES_MAX: Final = 5  # others may write the same record


class Backups:
    """What the cluster remembers of its backups, as this node has it: each list comes at once, also
    without a quorum. Any thread."""

    def __init__(self, writer: Writer, reader: Reader) -> None:
        self._writer = writer
        self._reader = reader
        # By sort: fingerprint and values. Alerts and metrics ask every few seconds, also while the
        # engine hangs, so records are read again only when one has changed.
        self._read: dict[str, tuple[int, dict[str, Any]]] = {}
        self._unreadable: dict[str, tuple[str, ...]] = {}  # names of records, by sort

    def runs(self) -> list[Run]:
        """The runs by schedule and by hand, the newest first, whatever the clocks said."""
        return [*reversed(self._values(RUNS, run_of).values())]

    def archives(self) -> list[Archive]:
        """The archives with their copies, the newest first, and last what a wrong clock dated
        ahead: nobody knows its age."""
        now_ms = self._reader.clock_ms()

        def age(archive: Archive) -> tuple[bool, int]:
            return is_misdated(archive.created_ms, now_ms), -archive.created_ms

        return sorted(self._values(ARCHIVES, archive_of).values(), key=age)

    def pruned(self) -> dict[str, Pruned]:
        """What retention did last, by destination."""
        found = self._values(RETENTION, pruned_of).items()
        return {name.removeprefix(RETENTION): pruned for name, pruned in found}

    def retention_hold(self) -> RetentionHold | None:
        """Return the hold on backups from before a restore, or None if there is none."""
        record = self.record(HOLD)
        return None if record is None else parse_hold(record)

    def restore_tests(self) -> list[RestoreTest]:
        """The restore tests that ended, the newest first."""
        return [*reversed(self._values(TESTS, restore_test_of).values())]

    def tested_ms(self) -> int:
        """When a restore test last passed, 0: never yet."""
        tests = self.restore_tests()
        return next((test.ended_ms for test in tests if test.verdict is Verdict.PASSED), 0)

    def acknowledgements(self) -> list[Acknowledgement]:
        """Who is on which alert, also on those that are over."""
        return [*self._values(ALERTS, acknowledgement_of).values()]

    def run_created_at(self, revision: int) -> Run | None:
        """Return the run whose record was created at `revision`, or None."""
        for _, row in self._reader.view("stale").by_name(BACKUPS, RUNS):
            fields = unpack(row)
            if fields["created_revision"] == revision:
                return run_of(unpack(fields["record"]))
        return None

    def put_run(
        self,
        run: Run,
        before: Run | None = None,
        actor: Actor = LEADER,
        *,
        request_id: bytes | None = None,
    ) -> None:
        """Writes a run in place of `before`, None: a new one. CommandRejected conflict when it is
        not so any more: somebody else has begun it, or gave it up."""

        def changed(kept: Mapping[str, Any] | None) -> Run:
            if (None if kept is None else run_of(kept)) != before:
                raise CommandRejected("conflict", f"backup run {run.name} was changed meanwhile")
            return run

        self.change(RUNS + run.name, changed, actor, request_id=request_id)

    def change_archive(
        self, name: str, change: Callable[[Archive | None], Archive | None], actor: Actor = LEADER
    ) -> None:
        """Writes what `change` makes of the archive's record as it is now (None: there is none);
        None: forgets it."""
        self.change(
            ARCHIVES + name, lambda kept: change(None if kept is None else archive_of(kept)), actor
        )

    def record(self, name: str) -> dict[str, Any] | None:
        """One record as JSON has it, None when there is none; does not wait for the engine."""
        row = self._reader.find(BACKUPS, name, "stale")
        return None if row is None else unpack(row["record"])

    def records(self, sort: str) -> dict[str, dict[str, Any]]:
        """What is kept under the names that begin so, by name, as JSON has it; what was written
        first comes first."""
        return {name: unpack(record) for name, record in self._stored(sort)}

    def unreadable(self) -> tuple[str, ...]:
        """Return the names of the records that the lists left out when they were last read."""
        return tuple(name for names in tuple(self._unreadable.values()) for name in names)

    def _stored(self, sort: str) -> list[tuple[str, bytes]]:
        found = self._reader.view("stale").by_name(BACKUPS, sort)
        rows = sorted(((name, unpack(row)) for name, row in found), key=_created)
        return [(name, row["record"]) for name, row in rows]

    def _values(self, sort: str, value_of: Callable[[Mapping[str, Any]], T]) -> dict[str, T]:
        """By the names of their records."""
        fingerprint = self._reader.fingerprint(BACKUPS)
        read = self._read.get(sort)
        if read is None or read[0] != fingerprint:
            values, unreadable = {}, []
            for name, record in self._stored(sort):
                try:
                    values[name] = value_of(unpack(record))
                except (AttributeError, KeyError, TypeError, ValueError):
                    unreadable.append(name)
            self._unreadable[sort] = tuple(unreadable)
            self._read[sort] = read = fingerprint, values
        return read[1]

    def change(
        self,
        name: str,
        change: Callable[[dict[str, Any] | None], object | None],
        actor: Actor = LEADER,
        *,
        request_id: bytes | None = None,
    ) -> None:
        """Writes what `change` makes of a record, a value of catalogue/backup_records.py or JSON;
        None: deletes it. It is called again when somebody else was faster."""
        for attempt in range(1, _TRIES_MAX + 1):
            row = self._reader.find(BACKUPS, name, "stale" if attempt == 1 else "linearizable")
            record = change(None if row is None else unpack(row["record"]))
            expect = 0 if row is None else row["revision"]
            if record is None and row is None:
                return
            command = (
                DeleteBackupRecord(name, expect)
                if record is None
                else PutBackupRecord(name, pack_canonical(to_json(record)), expect)
            )
            try:
                # A refused id stays refused, so only the first attempt can use it.
                self._writer.write(command, actor, request_id if attempt == 1 else None)
            except CommandRejected as error:
                if error.reason not in ("conflict", "not_found") or attempt == _TRIES_MAX:
                    raise
            else:
                return


def _created(row: tuple[str, dict[str, Any]]) -> int:
    return int(row[1]["created_revision"])
