"""What a node does for continuous backup beside sending: it cuts pieces while it leads, keeps on
record how far each destination is, and asks for a snapshot where a chain has to begin anew.

A new leader goes on from the record, which is up to a minute old. What it sends twice does no harm:
only committed rows are in pieces, and a restore takes of each only the revisions that it lacks.
"""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from hashlib import sha256
from typing import Final, TypeVar

from ... import limits
from ...base.clock import Clock
from ...catalogue.backup_records import Run, RunState, Sent, sent_of
from ...catalogue.backups import CHANGES, FLUSH, Backups
from ...catalogue.rotation import KeyringSource
from ...errors import UsageError, WrongKey
from ...raft.interface import RaftStatus, Replicator
from ...snapshot.archive import Wrapper
from ...snapshot.change_segment import Piece, PieceHead, RowChange, Step, write_piece
from ...state.audit import Audit
from ...state.journal import Journal, Noted, rows_print
from ...state.secrets import KEYRING_KEY
from ..names import parse_piece_name, piece_name
from ..scheduler import may_lead
from .flush import FLUSH_TIMEOUT_S
from .lag import Exposure, stored
from .progress import ASKED_BY, Spooled, begins_after, may_ask, needs_snapshot, newest_at, reach
from .sender import Sender
from .spool import Spool

T = TypeVar("T")

_CALL_S: Final = 5.0
_INTERVAL_S: Final = 1.0
_RECORD_EVERY_S: Final = 60.0

log: Final = logging.getLogger("heroctl.backup")


class Cutter:
    """One thread calls `look`, `keep_up` and `expose`, each whatever became of the others;
    `exposures` is for any."""

    def __init__(
        self,
        replicator: Replicator,
        backups: Backups,
        keyring: KeyringSource,
        wrappers: Sequence[Wrapper],
        spool: Spool,
        senders: Sequence[Sender],
        clock: Clock,
        *,
        node: str,
        every_s: float,
    ) -> None:
        self.exposures: tuple[Exposure, ...] = ()
        self.is_called = threading.Event()  # `look` is to be called at once
        self._replicator = replicator
        self._backups = backups
        self._keyring = keyring
        self._wrappers = wrappers
        self._spool = spool
        self._senders = senders
        self._clock = clock
        self._node = node
        self._every_s = every_s
        self._since_ms = replicator.time_ms()
        self._leads: tuple[object, ...] | None = None  # the term in which it began to cut
        self._exposed: object = None  # what `exposures` was made of
        self._is_full = False
        self._cut = self._seen = 0  # revisions: of the newest piece, and looked at
        self._rows_print = ""  # of the newest piece
        self._segment_count = 0  # since the snapshot of the revision `_counted_from`
        self._counted_from = 0
        self._next_cut_s = self._next_record_s = 0.0  # times of the monotonic clock
        self._flush_until_s = 0.0  # until then another node may be waiting for the record

    def look(self, *, at_once: bool = False) -> bool:
        """Cuts the piece that is due, `at_once` also before the interval is over; True when there
        is something new to send. Nothing happens on a node that must not lead now."""
        if not may_lead(self._replicator):
            self._leads = None
            return False
        status = self._replicator.status()
        term, is_new = (status.term, status.lineage[-1]), False
        if self._leads != term:
            self._take_over(status)
            self._leads, is_new = term, True
        request = self._backups.record(FLUSH)
        is_flush = request is not None and request["revision"] is None
        if at_once or is_flush or self._is_full or self._clock.monotonic_s() >= self._next_cut_s:
            is_new |= self._cut_due()
        if is_flush:
            self._answer_flush(request)
        return is_new

    def _answer_flush(self, request: object) -> None:
        """Record the flushed revision, unless a newer request has replaced this one."""
        self._flush_until_s = self._clock.monotonic_s() + FLUSH_TIMEOUT_S
        self._backups.change(
            FLUSH, lambda kept: kept and kept | ({"revision": self._cut} if kept == request else {})
        )

    @property
    def wait_s(self) -> float:
        """After how long `look` is to be called again."""
        until_cut_s = self._next_cut_s - self._clock.monotonic_s()
        return min(until_cut_s, _INTERVAL_S) if until_cut_s > 0 else _INTERVAL_S

    def _call(self, function: Callable[[Journal], T]) -> T:
        """The result of `function`, which gets the journal on the engine's thread."""
        call = self._replicator.call
        return call(lambda: function(self._replicator.machine.keep_journal())).result(_CALL_S)

    def _fill(self) -> None:
        self._is_full = True
        self.is_called.set()

    def _kept(self) -> dict[str, Sent]:
        """What is on record of each destination; up to a minute old while changes are sent."""
        names = [sender.name for sender in self._senders]
        found = {name: self._backups.record(CHANGES + name) for name in names}
        return {name: sent_of(record) for name, record in found.items() if record is not None}

    def _take_over(self, status: RaftStatus) -> None:
        """Goes on where the last leader was, by its record and by what this node's spool has."""
        generation, kept = status.lineage[-1], self._kept()

        def begin(journal: Journal) -> int:
            journal.on_full = self._fill
            for sent in kept.values():
                journal.reach_back(sent.revision, sent.rows_print)
            return journal.floor

        floor = self._call(begin)
        newest = max(
            (a.revision for a in self._backups.archives() if a.generation == generation.number),
            default=floor,
        )
        counts = [(sent.counted_from, sent.segment_count) for sent in kept.values()]
        self._counted_from, self._segment_count = max(counts, default=(0, 0))
        self._trim()
        ends = []
        for sender in self._senders:
            sent = kept.get(sender.name, Sent(newest, newest, 0))
            sender.go_on(sent)
            ends.append(reach(sent, self._spool.pieces))
        self._cut = self._seen = min((end for end in ends if end >= floor), default=floor)
        self._rows_print = ""
        # What comes above it is cut anew: pieces of one node never overlap.
        self._spool.drop(lambda piece: piece.revision > self._cut)

    def _cut_due(self) -> bool:
        if self._seen == self._replicator.machine.revision:
            return False
        self._next_cut_s = self._clock.monotonic_s() + self._every_s
        self._is_full = False
        taken = self._call(lambda journal: cut(self._replicator, journal, self._cut))
        if taken.after > self._cut:
            log.warning(
                "changes between revision %d and %d are in no piece: a snapshot has to come",
                self._cut,
                taken.after,
            )
            self._cut = taken.after
        if taken.noted.events:
            try:
                self._write(taken)
            except (WrongKey, UsageError) as error:  # as the next time, too
                log.warning("a snapshot has to come, changes are in no piece: %s", error)
            self._cut = taken.revision
        self._seen = taken.revision
        self._rows_print = rows_print(taken.epoch, taken.fingerprints)
        return bool(taken.noted.events)

    def _write(self, taken: Cut) -> None:
        piece, opened = piece_of(taken), self._keyring.opened
        data = write_piece(piece, opened(taken.keyring), self._wrappers, opened)
        name = piece_name(piece.head, sha256(data).hexdigest())
        first_ms = taken.noted.times[0]
        spooled = Spooled(name, taken.after, taken.revision, first_ms, taken.time_ms, len(data))
        self._spool.add(spooled, data)
        self._reset_count_after_snapshot()
        self._segment_count += 1

    def _reset_count_after_snapshot(self) -> None:
        made_here = (archive for archive in self._backups.archives() if archive.run)
        newest = max((archive.revision for archive in made_here), default=0)
        if newest != self._counted_from:
            self._counted_from, self._segment_count = newest, 0

    def keep_up(self) -> None:
        """Puts on record how far each destination is, at most once a minute, and asks for a
        snapshot where changes were lost before a destination had them, or the chain is long."""
        self._trim()
        if self._leads is None:
            return
        if not self._flush_until_s <= self._clock.monotonic_s() < self._next_record_s:
            self._note()
        reason, now_ms = self._find_snapshot_reason(), self._replicator.clock_ms()
        if reason is not None and may_ask(self._backups.runs(), now_ms):
            log.info("a snapshot is made: %s", reason)
            member_id = self._replicator.status().member_id
            run = Run(now_ms, now_ms, self._node, member_id, by_hand=True, by=ASKED_BY)
            self._backups.put_run(replace(run, state=RunState.REQUESTED))

    def _find_snapshot_reason(self) -> str | None:
        if lacking := next(filter(self._needs_snapshot, self._senders), None):
            return f"{lacking.name} has none that its changes follow"
        self._reset_count_after_snapshot()
        if self._segment_count >= limits.SEGMENTS_PER_SNAPSHOT:
            return f"{self._segment_count} change segments follow the last one"
        return None

    def _note(self) -> None:
        kept, sent = self._kept(), self._sent()
        for name, now in sent.items():
            if self._rows_print and now.revision == self._cut:
                now = replace(now, rows_print=self._rows_print)
            if kept.get(name) != now:
                now = replace(
                    now, segment_count=self._segment_count, counted_from=self._counted_from
                )
                self._backups.change(CHANGES + name, _always(now))
                self._next_record_s = self._clock.monotonic_s() + _RECORD_EVERY_S

    def _trim(self) -> None:
        """Gives the disk of any node free of pieces that all destinations have by the record, and
        of those from before a restore."""
        lineage, pieces, kept = self._replicator.status().lineage, self._spool.pieces, self._kept()
        if not pieces or not lineage:
            return
        behind = min(kept[s.name].revision if s.name in kept else 0 for s in self._senders)

        def is_done(piece: Spooled) -> bool:
            says = parse_piece_name(piece.name)
            is_ours = says is not None and says.restore_id == lineage[-1].restore_id
            return piece.revision <= behind or not is_ours

        if is_done(pieces[0]):  # the oldest
            self._spool.drop(is_done)

    def _needs_snapshot(self, sender: Sender) -> bool:
        """After an outage not before the destination answers: it would be old by then."""
        if sender.sent is None or not sender.answers:
            return False
        after = begins_after(sender.sent, self._spool.pieces, self._cut)
        generation = self._replicator.status().lineage[-1].number
        return needs_snapshot(sender.name, after, self._backups.archives(), generation)

    def expose(self) -> None:
        """Publishes what each destination lacks."""
        lineage, sent = self._replicator.status().lineage, self._sent()
        problems = [sender.problem for sender in self._senders]
        seen = self._replicator.machine.revision, sent, problems
        if seen == self._exposed or not lineage:
            return
        archives, generation = self._backups.archives(), lineage[-1].number
        there = {
            sender.name: stored(sent.get(sender.name), newest_at(sender.name, archives, generation))
            for sender in self._senders
        }

        def waiting(journal: Journal) -> list[int | None]:
            """Where the journal does not reach back, something may have changed at once."""
            return [
                journal.time_after(revision)
                if time_ms and revision >= journal.floor
                else time_ms or self._since_ms
                for revision, time_ms in there.values()
            ]

        self.exposures = tuple(
            Exposure(sender.name, since_ms, *there[sender.name], sender.problem)
            for sender, since_ms in zip(self._senders, self._call(waiting), strict=True)
        )
        self._exposed = seen

    def _sent(self) -> dict[str, Sent]:
        """What each destination has, as far as this node knows."""
        if self._leads is None:
            return self._kept()
        return {each.name: each.sent for each in self._senders if each.sent is not None}


def _always(value: Sent) -> Callable[[object], Sent]:
    return lambda _: value


@dataclass(frozen=True, slots=True)
class Cut:
    """The state at one moment, without its rows, and what came above the revision `after`."""

    status: RaftStatus
    after: int
    revision: int
    epoch: int
    time_ms: int
    real_ms: int
    versions: Mapping[str, int]
    fingerprints: Mapping[str, int]
    audit: Audit
    keyring: bytes | None  # its row
    noted: Noted


def cut(replicator: Replicator, journal: Journal, after: int) -> Cut:
    """What came above `after`, or above the revision where the journal begins, if that is later. On
    the engine's thread."""
    machine = replicator.machine
    age_ms = replicator.time_ms() - machine.time_ms  # of the newest entry
    return Cut(
        replicator.status(),
        max(after, journal.floor),
        machine.revision,
        machine.epoch,
        machine.time_ms,
        replicator.clock_ms() - age_ms,
        machine.versions,
        machine.fingerprints(),
        machine.audit.copy(),
        machine.get("keyring", KEYRING_KEY),
        journal.after(after),
    )


def piece_of(taken: Cut) -> Piece:
    """The same as it is stored; for any thread."""
    lineage = tuple((each.number, each.restore_id) for each in taken.status.lineage)
    return Piece(
        PieceHead(taken.status.cluster_id, lineage, taken.epoch, taken.after, taken.revision),
        taken.time_ms,
        taken.real_ms,
        taken.versions,
        taken.audit.head(),
        taken.fingerprints,
        steps_of(taken.noted),
    )


def steps_of(noted: Noted) -> tuple[Step, ...]:
    """The changes of each revision, as a piece has them."""
    steps: list[Step] = []
    for (revision, kind, key, row, is_gone), time_ms in zip(*noted, strict=True):
        changes: tuple[RowChange, ...] = ((kind, key, None if is_gone else row),)
        if steps and steps[-1].revision == revision:
            changes = steps.pop().changes + changes
        steps.append(Step(revision, time_ms, changes))
    return tuple(steps)
