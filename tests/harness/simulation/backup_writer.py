"""A cluster that stores real snapshots and change segments, and remembers every state it had.

The state machine, the audit log's clock, the file formats and the `replaces` record are the
product's. Raft, scheduling and uploads are left out.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from hashlib import sha256
from itertools import count
from pathlib import Path
from types import SimpleNamespace
from typing import Any, Final, Literal, cast

from heroctl_core.backup.conflicts.timeline_monitor import TimelineMonitor
from heroctl_core.backup.conflicts.timeline_survey import TimelineSurveyor
from heroctl_core.backup.continuous.capture import group_by_revision
from heroctl_core.backup.inventory.catalog import Location
from heroctl_core.backup.naming.names import build_archive_name, build_segment_name
from heroctl_core.backup.naming.timelines import read_replaced_timelines
from heroctl_core.backup.runs.save import write_view
from heroctl_core.base.clock import SystemClock
from heroctl_core.config.retention_policy import RetentionPolicy
from heroctl_core.crypto.keys import BackupKey
from heroctl_core.errors import PermissionMissing
from heroctl_core.raft.health.clocks import EntryClock
from heroctl_core.recovery.planning.revisions import ORIGIN_MS, choose_unused_revision
from heroctl_core.services.backup_records.backup_records import Run
from heroctl_core.services.backup_records.declarations import REPLACES
from heroctl_core.snapshot.change_segment import ChangeSegment, SegmentHeader, encode_segment
from heroctl_core.snapshot.manifest import ManifestHeader
from heroctl_core.state.commands import PutNode
from heroctl_core.state.envelope import Envelope, encode
from heroctl_core.state.journal import Journal
from heroctl_core.state.machine import StateMachine
from heroctl_core.state.outcome import Applied, Stamp
from heroctl_core.state.view import View
from heroctl_core.values.backups import ClusterPosition
from heroctl_core.values.timeline_ids import Lineage, format_timeline_id

from ..in_memory.bucket import Bucket, VersionedStorage
from ..in_memory.memory_storage import MemoryStorage

CLUSTER: Final = "shop"
DAY_MS: Final = 86_400_000
_ROW_NAMES: Final = ("a", "b", "c", "d", "e")

Release = Literal["current", "write-only", "0.5.0"]


@dataclass(frozen=True, slots=True, eq=False)
class TrueState:
    """The state after one write. `parent` is the previous one, unless an epoch starts here."""

    number: int
    cluster_id: str
    lineage: Lineage
    view: View
    rows: Mapping[str, bytes]
    wall_ms: int
    parent: TrueState | None

    @property
    def timeline(self) -> str:
        return format_timeline_id(self.cluster_id, *self.lineage[-1])


@dataclass(slots=True, eq=False)
class StoredObject:
    """A snapshot of its only state, or a segment of several. `copies` are the usable ones."""

    name: str
    states: Sequence[TrueState]
    is_snapshot: bool
    key: BackupKey
    copies: list[VersionedStorage]
    is_hidden: bool = False  # only a former version is left


@dataclass(slots=True)
class BackupEnvironment:
    """What all clusters of one run share: true time, destinations and backup keys."""

    directory: Path
    buckets: Sequence[Bucket]
    now_ms: int = ORIGIN_MS + 500 * DAY_MS
    keys: list[BackupKey] = field(default_factory=lambda: [BackupKey(bytes(32))])
    objects: list[StoredObject] = field(default_factory=list)
    numbers: count[int] = field(default_factory=lambda: count(1))

    def list_ends(self) -> list[TrueState]:
        """Return the last state of every object that a listing shows."""
        return [each.states[-1] for each in self.objects if each.copies and not each.is_hidden]


class Records(dict[str, Any]):
    """The two methods of the backup records that `TimelineMonitor.prepare_snapshot` uses."""

    _record = dict.get

    def _change(self, key: str, function: Callable[[Any], Any], _actor: object) -> None:
        self[key] = function(self.get(key))


class BackupWriter:
    """One running cluster. `skew_ms` is how far its wall clock is ahead of true time."""

    def __init__(
        self,
        site: BackupEnvironment,
        cluster_id: str,
        lineage: Lineage,
        release: Release,
        skew_ms: int,
    ) -> None:
        self.site = site
        self.cluster_id = cluster_id
        self.lineage = lineage
        self.release = release
        self.skew_ms = skew_ms
        self.records = Records()
        self.states: list[TrueState] = []
        self.machine = StateMachine()
        self.machine.journal = Journal(0)
        self._parent: TrueState | None = None
        self._pending: list[TrueState] = []
        self._entry_time = EntryClock()

    @property
    def clock_ms(self) -> int:
        return self.site.now_ms + self.skew_ms

    @property
    def timeline(self) -> str:
        return format_timeline_id(self.cluster_id, *self.lineage[-1])

    def load(self, view: View, revision: int, epoch: int, time_ms: int) -> None:
        """Start an epoch with the rows of `view`. Changes that were not stored are lost."""
        self.machine = StateMachine()
        self.machine.load(
            view.rows(), revision=revision, epoch=epoch, time_ms=time_ms, versions=view.versions
        )
        self.machine.journal = Journal(revision)
        self._parent = None
        self._pending = []

    def revert(self, image: TrueState) -> None:
        """Boot from a disk image that was taken at an earlier state of this epoch."""
        view = image.view
        self.load(view, view.revision, view.epoch, view.time_ms)
        self._parent, self._entry_time = image, EntryClock()

    def write(self) -> TrueState:
        """Change one row to a value that no other state has."""
        number = next(self.site.numbers)
        machine = self.machine
        time_ms = self._entry_time.next_timestamp_ms(
            self.clock_ms, self.site.now_ms / 1000, machine.time_ms
        )
        command = PutNode(
            _ROW_NAMES[number % len(_ROW_NAMES)], "10.0.0.1", {"write": str(number)}, {}
        )
        envelope = Envelope(number.to_bytes(16), time_ms, "root", "t", command)
        outcome = machine.apply(encode(envelope), Stamp(1, time_ms))
        assert isinstance(outcome, Applied), outcome
        rows = {name: row for name in _ROW_NAMES if (row := machine.get("nodes", name))}
        state = TrueState(
            number, self.cluster_id, self.lineage, machine.view(), rows, self.clock_ms, self._parent
        )
        self._parent = state
        self._pending.append(state)
        self.states.append(state)
        return state

    def flush(self, buckets: Sequence[Bucket]) -> None:
        """Store the pending changes, if there are any, as one segment."""
        states = self._pending
        self._pending = []
        if not states:
            return
        machine = self.machine
        after = states[0].view.revision - 1
        key = self.site.keys[-1]
        assert machine.journal is not None
        head = SegmentHeader(self.cluster_id, self.lineage, machine.epoch, after, machine.revision)
        piece = ChangeSegment(
            head,
            machine.time_ms,
            states[-1].wall_ms,
            machine.extension_versions,
            machine.audit.head(),
            machine.fingerprints(),
            group_by_revision(machine.journal.read_after(after)),
        )
        data = encode_segment(piece, None, [key], lambda _: None).tobytes()
        name = build_segment_name(head, sha256(data).hexdigest())
        self._store(StoredObject(name, states, False, key, [b.segments for b in buckets]), data)

    def save(self, buckets: Sequence[Bucket], *, accepts_older: bool = False) -> None:
        """Store a snapshot. Like a real backup run, this writes to the state first."""
        if self.release != "0.5.0":
            run = Run(self.clock_ms, self.clock_ms, "node-1", "m1", accepts_older=accepts_older)
            self._create_monitor().prepare_snapshot(run)
        state = self.write()
        key = self.site.keys[-1]
        file = self.site.directory / "snapshot"
        view = state.view
        header = ManifestHeader(
            cluster_name=CLUSTER,
            cluster_id=self.cluster_id,
            lineage=self.lineage,
            epoch=view.epoch,
            revision=view.revision,
            raft_index=1,
            raft_term=1,
            created_ms=self.clock_ms,
            time_ms=view.time_ms,
            node="node-1",
            retention=RetentionPolicy(30, 3, changes_days=7),
            replaces=read_replaced_timelines(self.records.get(REPLACES.name), self.timeline),
        )
        audit_head = self.machine.audit.head()
        saved, _ = write_view(
            file, view, header, [key], None, file.parent, audit_head, overwrite=True
        )
        facts = self.cluster_id, self.lineage[-1][0], view.revision, self.clock_ms, saved.sha256
        copies = [bucket.snapshots for bucket in buckets]
        stored = StoredObject(build_archive_name(CLUSTER, *facts), [state], True, key, copies)
        self._store(stored, file.read_bytes())

    def locate(self, flush: bool) -> ClusterPosition:
        """Answer the repository as a running cluster does."""
        if flush:
            self.flush(self.site.buckets)
        machine = self.machine
        first = next(each for each in self.states if each.view.epoch == machine.epoch)
        restored_ms = first.view.time_ms if machine.epoch > 1 else None
        return ClusterPosition(
            self.cluster_id, self.lineage, machine.epoch, restored_ms, machine.revision
        )

    def _store(self, stored: StoredObject, data: bytes) -> None:
        for storage in stored.copies:
            storage.put_bytes(stored.name, data)
        self.site.objects.append(stored)

    def _advance(self, known: Sequence[tuple[int, int]]) -> None:
        view = self.machine.view()
        now_ms = self.clock_ms
        revision = choose_unused_revision(now_ms, [(view.revision, now_ms), *known])
        self.load(view, revision, view.epoch + 1, view.time_ms)

    def _create_monitor(self) -> TimelineMonitor:
        locations = [bucket.location for bucket in self.site.buckets]
        if self.release == "write-only":
            storage = MemoryStorage()
            storage.failures["list"] = PermissionMissing("this key may only write")
            locations = [Location(storage, storage)]
        lineage = [SimpleNamespace(number=number, restore_id=id_) for number, id_ in self.lineage]
        status = SimpleNamespace(cluster_id=self.cluster_id, lineage=lineage)
        replicator = SimpleNamespace(machine=self.machine, status=lambda: status)

        def advance(known: Sequence[tuple[int, int]]) -> None:
            self._advance(known)
            replicator.machine = self.machine

        return TimelineMonitor(
            cast("Any", replicator),
            cast("Any", self.records),
            TimelineSurveyor(cast("Any", replicator), locations, CLUSTER, self.site.keys),
            SystemClock(),
            advance,
            node="node-1",
        )
