"""The runs as people meet them: when the next ones are, one by hand, and what became of it."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import asdict, dataclass, field, replace
from itertools import islice
from pathlib import Path
from typing import Any, Final

from ..base.clock import rfc3339
from ..base.schedule import Schedule
from ..catalogue.access_control.authorization import OPERATOR, Actor, check_right
from ..catalogue.backup_records import Archive, Copy, Run, RunState, to_json
from ..catalogue.backups import RUNS, Backups
from ..catalogue.reads import check_type
from ..catalogue.writes import own_id, parse_request_id
from ..config.model import Backup
from ..errors import Busy, CommandRejected, RecoveryError, UsageError
from ..raft.interface import RaftStatus, Replicator
from ..state.envelope import request_stamp_ms
from ..state.outcome import Applied
from .rehearsal import refuse_in_rehearsal
from .run import ERROR_CHARACTERS, store_here
from .scheduling import stranded, times_ahead
from .storage.base import Storage

_NEXT: Final = 5
_TIMES: Final = ("scheduled", "started", "ended", "tried", "verified", "opened", "failing")


@dataclass(frozen=True, slots=True)
class Timetable:
    """When the backups of a node's configuration begin, if it leads then. Times are milliseconds
    since 1970, those of the next ones with their jitter."""

    enabled: bool
    schedule: str
    words: str
    jitter_s: int
    next_ms: tuple[int, ...]
    next_test_ms: int | None = None  # of the restore tests; None: there are none by schedule
    keeps: Mapping[str, int] = field(default_factory=dict)  # as `backup:` names it

    def to_json(self) -> dict[str, Any]:
        """As the API and the command line show it."""
        return {
            "enabled": self.enabled,
            "schedule": self.schedule,
            "words": self.words,
            "jitter_s": self.jitter_s,
            "next_at": [rfc3339(time_ms) for time_ms in self.next_ms],
            "next_test_at": None if self.next_test_ms is None else rfc3339(self.next_test_ms),
            "keeps": dict(self.keeps),
        }


@dataclass(frozen=True, slots=True)
class Progress:
    """A run, and the copies of what it made, by destination. `sent`: bytes of those that the node
    which was asked stores now. `stalled`: why nobody goes on with it, None: somebody may."""

    run: Run
    copies: Mapping[str, Copy] = field(default_factory=dict)
    size_bytes: int | None = None
    sent: Mapping[str, int] = field(default_factory=dict)
    stalled: str | None = None

    def to_json(self) -> dict[str, Any]:
        """As the API and the command line show it."""
        copies = {
            place: {**_shown(copy), "sent_bytes": self.sent.get(place)}
            for place, copy in self.copies.items()
        }
        more = {"size_bytes": self.size_bytes, "stalled": self.stalled, "copies": copies}
        return {"name": self.run.name, **_shown(self.run), **more}


class Planned:
    """The runs of the cluster, seen and asked for at one node. Any thread."""

    def __init__(
        self,
        replicator: Replicator,
        backups: Backups,
        block: Backup,
        *,
        node: str,
        local: Callable[[], Storage],
        sent: Mapping[str, int] | None = None,
    ) -> None:
        """`local` opens the folder where this node keeps its archives."""
        self._replicator = replicator
        self._backups = backups
        self._block = block
        self._node = node
        self._local = local
        self._sent = sent or {}

    def timetable(self, *, actor: Actor = OPERATOR) -> Timetable:
        """The schedule in words, and the next times."""
        check_right(actor, "read", "backup", "schedule")
        block, cluster_id = self._block, self._replicator.status().cluster_id
        schedule = Schedule(block.schedule, block.timezone)
        times = times_ahead(schedule, cluster_id, block.jitter_s, self._replicator.clock_ms())
        following = tuple(islice(times, _NEXT))
        return Timetable(
            block.enabled,
            block.schedule,
            schedule.words(),
            block.jitter_s,
            following,
            self._next_test_ms(),
            {
                "retention_days": block.retention_days,
                **asdict(block.keep),
                "every_second_days": block.continuous.keep_days if block.continuous else 0,
            },
        )

    def _next_test_ms(self) -> int | None:
        tests = self._block.test_restore
        if not tests.enabled:
            return None
        schedule = Schedule(tests.schedule, self._block.timezone)
        return next(schedule.after(self._replicator.clock_ms()), None)

    def ask(
        self,
        *,
        accept_older: bool = False,
        request_id: bytes | str | None = None,
        actor: Actor = OPERATOR,
    ) -> Progress:
        """A run that the leader begins within a second or so. `accept_older`: also when the newest
        backup has a newer state. Raises Busy while there is one, UsageError where backups are off,
        RecoveryError while the cluster is paused, NotApplied without a quorum."""
        self.check(actor)
        self._replicator.read_barrier().result()  # what follows is judged by the rows here
        if self._replicator.machine.is_paused:
            raise RecoveryError(
                "the cluster is paused since its restore: no backup begins",
                hint="when all is as it should be: heroctl cluster resume",
            )
        now_ms = self._replicator.clock_ms()
        if request_id is not None:
            request_id = parse_request_id(request_id)
            first = self._replicator.machine.first_outcome(own_id(request_id, actor))
            if isinstance(first, Applied) and (run := self._backups.run_created_at(first.revision)):
                return Progress(run)
            now_ms = request_stamp_ms(request_id, now_ms)
        for run in self._backups.runs():
            if request_id is not None and run.by_hand and run.scheduled_ms == now_ms:
                return Progress(run)  # the same request, made again
            if run.state in (RunState.REQUESTED, RunState.RUNNING):
                raise _busy(run)
        run = replace(self._by_hand(now_ms, actor), accepts_older=accept_older)
        self._backups.put_run(run, actor=actor, request_id=request_id)
        return Progress(run)

    def check(self, actor: Actor) -> None:
        """Nothing when the actor may make a backup here; CommandRejected denied, and UsageError
        where backups are off, RecoveryError in a rehearsal."""
        check_right(actor, "write", "backup", RUNS)
        refuse_in_rehearsal(self._replicator)
        if not self._block.enabled:
            raise UsageError(
                "backup.enabled is false on this node",
                hint="set it in server.yaml and reload the server, or save a single file: "
                "heroctl snapshot save FILE",
            )

    def take(self, path: Path, warning: str | None, *, actor: Actor = OPERATOR) -> Run:
        """The run by hand whose archive is in the file `path`, which this node saved; from now on
        it stores that everywhere. `warning`: what it had to leave out. NotApplied without a
        quorum."""
        now_ms, destinations = self._replicator.clock_ms(), [s.name for s in self._block.storage]
        asked = self._by_hand(now_ms, actor)
        archive = store_here(path, asked, self._local(), destinations, now_ms)
        self._backups.change_archive(archive.name, lambda _: archive)
        done = replace(asked, state=RunState.DONE, ended_ms=now_ms, archive=archive.name)
        done = replace(done, error=warning and warning[:ERROR_CHARACTERS])
        self._backups.put_run(done, actor=actor)
        return done

    def _by_hand(self, now_ms: int, actor: Actor) -> Run:
        """A run that somebody asked for now."""
        member_id = self._replicator.status().member_id
        state, by = RunState.REQUESTED, actor.name
        return Run(now_ms, now_ms, self._node, member_id, by_hand=True, state=state, by=by)

    def runs(self, *, actor: Actor = OPERATOR) -> list[Progress]:
        """All runs that the cluster remembers, the newest first."""
        check_right(actor, "list", "backup", RUNS)
        return self._runs()

    def _runs(self) -> list[Progress]:
        made = {archive.name: archive for archive in self._backups.archives()}
        status = self._replicator.status()
        return [
            Progress(
                run, archive.copies, archive.size_bytes, self._sent, _stall(run, archive, status)
            )
            if (archive := made.get(run.archive or ""))
            else Progress(run, stalled=_stall(run, None, status))
            for run in self._backups.runs()
        ]

    def progress(self, name: str, *, actor: Actor = OPERATOR) -> Progress:
        """The newest attempt of the run with that name; CommandRejected not_found."""
        check_type("name", name, str)
        check_right(actor, "read", "backup", RUNS + name)
        if (found := self._newest_try(name)) is None:
            self._replicator.read_barrier().result()  # another node may have taken it just now
            found = self._newest_try(name)
        if found is None:
            raise CommandRejected("not_found", f"backup run {name} is not known")
        return found

    def _newest_try(self, name: str) -> Progress | None:
        asked, _, _ = name.partition("-")
        return next((each for each in self._runs() if each.run.name.startswith(f"{asked}-")), None)


def _stall(run: Run, archive: Archive | None, status: RaftStatus) -> str | None:
    """Why nobody goes on with a run that is not over, as far as this node sees it."""
    here = {member.name for member in status.members if member.connected}
    if archive is not None and stranded(archive, here):
        return f"node {run.node}, which has the file, is away"
    if run.state in (RunState.REQUESTED, RunState.RUNNING) and status.leader_id is None:
        return "nobody leads the cluster"
    return None


def _busy(run: Run) -> Busy:
    if run.state is RunState.RUNNING:
        told = f"backup run {run.name} is under way on node {run.node}"
        return Busy(told, hint="see heroctl backup status")
    return Busy(
        f"backup run {run.name} was asked for already, and no leader has begun it",
        hint="it begins by itself, but not while heroctl status says UNCONFIRMED or PAUSED, nor "
        "where backup.enabled is not true",
    )


def _shown(record: Run | Copy) -> dict[str, Any]:
    """The record with times as people read them."""
    shown: dict[str, Any] = to_json(record)
    for key in _TIMES:
        if f"{key}_ms" in shown:
            time_ms = shown.pop(f"{key}_ms")
            shown[f"{key}_at"] = None if time_ms is None else rfc3339(time_ms)
    return shown
