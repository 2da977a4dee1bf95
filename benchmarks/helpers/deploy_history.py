"""Generate the objects that ten clean deploys a day of `redeployed_service` leave in a bucket.

Each deploy stores a claim, a snapshot and two change segments, and there is a daily snapshot. A
real state machine produces their content, so every object can be restored. Whatever the default
retention policy would have deleted is left out.
"""

from __future__ import annotations

import secrets
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, replace
from hashlib import sha256
from pathlib import Path
from typing import Final

from heroctl_core import OPERATOR
from heroctl_core.backup.continuous.capture import build_segment, capture_changes
from heroctl_core.backup.naming.names import build_segment_name
from heroctl_core.backup.naming.object_metadata import DIGEST, build_archive_record, build_metadata
from heroctl_core.backup.naming.timelines import _REPLACES_MAX
from heroctl_core.backup.runs.save import build_manifest_header, write_view
from heroctl_core.backup.storage.factory import CHANGES, CLAIMS
from heroctl_core.base.clock import DAY_MS
from heroctl_core.config.model import Backup, Continuous
from heroctl_core.config.retention_policy import RetentionPolicy
from heroctl_core.crypto.keys import BackupKey
from heroctl_core.crypto.sealed import Keyring
from heroctl_core.recovery.automatic.sign_of_life import SignOfLife, build_sign_name, seal_sign
from heroctl_core.recovery.facts import FinalState
from heroctl_core.recovery.planning.revisions import choose_unused_revision
from heroctl_core.recovery.source.claims import AUTOMATIC_CLAIM, build_claim_name
from heroctl_core.services.catalogue import Catalogue
from heroctl_core.snapshot.archive import outline
from heroctl_core.snapshot.change_segment import encode_segment
from heroctl_core.state.cluster_commands import SaveSnapshot
from heroctl_core.state.extensions import is_extension
from heroctl_core.state.names import TASK_LOCK_PREFIX
from heroctl_core.state.rows import KINDS
from heroctl_core.tasks.scheduling import TaskHolder, build_plan
from heroctl_core.values.tasks import TaskRunState
from heroctl_core.values.timeline_ids import format_timeline_id
from tests.harness.clock import ManualClock
from tests.harness.in_memory.replicator import InMemoryReplicator

CLUSTER: Final = "heroctl"
_NODE: Final = "node-1"
_POLICY: Final = RetentionPolicy.from_config(Backup(continuous=Continuous()))
_MINUTE_MS: Final = 60_000
_DAYS_WITH_METRICS: Final = 7
_FULL_LINEAGES: Final = 50
_STEADY_ROWS: Final = 50
_SERIES: Final[tuple[tuple[str, dict[str, str]], ...]] = (
    ("heroctl_backup_exposure_seconds", {"dest": "s3-1"}),
    ("heroctl_disk_free_bytes", {"node": _NODE}),
    ("heroctl_disk_size_bytes", {"node": _NODE}),
    ("heroctl_raft_commit_index", {}),
    ("heroctl_raft_log_entries", {}),
    ("heroctl_raft_term", {}),
    ("heroctl_revision", {}),
    ("heroctl_voters", {}),
    ("heroctl_voters_connected", {}),
    *(("heroctl_state_rows", {"kind": kind}) for kind in KINDS),
)


@dataclass(frozen=True, slots=True)
class DeployHistory:
    """The past of a service.

    Attributes:
        deploys: The number of starts after the one that founded the cluster.
        is_legacy: Whether it ran 0.10.0, which shortens no lineage and deletes no change segment.
        segments: The number of change segments of each deploy. Each adds one row.
        deploys_per_day: How often the service starts.
        is_script: Whether each start only rewrites the same rows and closes. It then has no task,
            metrics or daily snapshot. To save minutes, only its last backups name all ancestors.
    """

    deploys: int
    is_legacy: bool = False
    segments: int = 2
    deploys_per_day: int = 10
    is_script: bool = False

    @property
    def generations(self) -> range:
        """The numbers of all generations."""
        return range(1, self.deploys + 2)

    @property
    def retained(self) -> range:
        """The generations that still have a snapshot."""
        return self.generations[-_POLICY.days * self.deploys_per_day :]

    @property
    def replayable(self) -> range:
        """The generations in the recovery window, and the one that has its base snapshot."""
        return self.generations[-_POLICY.changes_days * self.deploys_per_day - 1 :]

    def list_rows(self, generation: int) -> list[str]:
        """Return the names of the settings that a generation has written."""
        prefix = "row" if self.is_script else f"row/generation-{generation}"
        return [f"{prefix}/{number}" for number in range(self.segments)]


@dataclass(frozen=True, slots=True)
class GeneratedObject:
    """An object, named relative to the destination, and the time at which it was stored."""

    name: str
    content: bytes
    metadata: Mapping[str, str]
    modified_ms: int


def generate_objects(
    history: DeployHistory, key: BackupKey, spool: Path, now_ms: int
) -> Iterator[GeneratedObject]:
    """Yield the objects of a service whose last release has just stopped cleanly."""
    # The last release ran for half of the interval, so nothing expires in the other half.
    interval_ms = DAY_MS // history.deploys_per_day
    founded_ms = now_ms - interval_ms // 2 - history.deploys * interval_ms
    service = _SimulatedService(history, key, spool, founded_ms)
    for generation in history.generations:
        started_ms = founded_ms + (generation - 1) * interval_ms
        stopped_ms = min(started_ms + interval_ms, now_ms) - 10_000
        yield from service.run_generation(generation, started_ms, stopped_ms)
    yield service.build_final_sign()


def generate_steady_objects(
    snapshots: int, segments: int, key: BackupKey, spool: Path, now_ms: int
) -> Iterator[GeneratedObject]:
    """Yield the objects of a service that was never redeployed. None of them has expired."""
    founded_ms = now_ms - (_POLICY.days - 1) * DAY_MS
    service = _SimulatedService(DeployHistory(deploys=0), key, spool, founded_ms)
    return service.run_steadily(snapshots, segments, now_ms - _MINUTE_MS)


class _SimulatedService:
    """The state of the service, which passes from one generation to the next."""

    def __init__(self, history: DeployHistory, key: BackupKey, spool: Path, now_ms: int) -> None:
        self._history = history
        self._key = key
        self._spool = spool
        self._founded_ms = now_ms
        self._clock = ManualClock(now_ms)
        self._replicator = InMemoryReplicator(self._clock)
        self._replicator.cluster_id = secrets.token_hex(16)
        self._machine = self._replicator.machine
        self._catalogue = Catalogue(self._replicator, Keyring.create)
        self._lineage: tuple[tuple[int, str], ...] = ()
        self._ends: list[tuple[str, int]] = []

    @property
    def _timeline(self) -> str:
        return format_timeline_id(self._replicator.cluster_id, *self._lineage[-1])

    def run_generation(
        self, generation: int, started_ms: int, stopped_ms: int
    ) -> Iterator[GeneratedObject]:
        """Yield the objects of one generation that retention has not deleted since."""
        history = self._history
        has_snapshots = generation in history.retained
        has_segments = history.is_legacy or generation in history.replayable
        is_busy = has_snapshots and not history.is_script
        per_day = history.deploys_per_day
        self._clock.set_time_ms(started_ms)
        self._begin_generation(generation)
        if generation > 1:
            claim = b"" if history.is_legacy else AUTOMATIC_CLAIM
            yield self._build_object(CLAIMS + build_claim_name(CLUSTER, self._timeline), claim)
        # As on a real node, this write gives the state the time of the start.
        self._catalogue.writer.record_in_audit_log(SaveSnapshot(_NODE), OPERATOR)
        if has_snapshots:
            yield self._build_snapshot()
        after = self._machine.revision
        step_ms = (stopped_ms - started_ms) // history.segments
        for number, row in enumerate(history.list_rows(generation)):
            self._clock.advance(step_ms / 1000)
            self._catalogue.settings.put(row, number)
            if is_busy:
                self._run_task()
            if is_busy and generation in history.generations[-_DAYS_WITH_METRICS * per_day :]:
                self._record_metrics(step_ms)
            if has_segments:
                yield self._build_segment(after)
            after = self._machine.revision
            if is_busy and number == 0 and generation % per_day == per_day // 2:
                yield self._build_snapshot()  # This is the daily one.
        self._ends.append((self._timeline, after))

    def run_steadily(self, snapshots: int, segments: int, end_ms: int) -> Iterator[GeneratedObject]:
        """Yield snapshots until `end_ms`, and the change segments of the recovery window."""
        self._begin_generation(1)
        step_ms = (end_ms - self._founded_ms) // snapshots
        snapshot_times = {self._founded_ms + number * step_ms for number in range(snapshots)}
        window_ms = _POLICY.changes_days * DAY_MS
        write_times = {end_ms - number * window_ms // segments for number in range(segments)}
        for number, time_ms in enumerate(sorted(snapshot_times | write_times)):
            self._clock.set_time_ms(time_ms)
            after = self._machine.revision
            self._catalogue.settings.put(f"row/{number % _STEADY_ROWS}", number)
            if time_ms > end_ms - window_ms - step_ms:
                yield self._build_segment(after)
            if time_ms in snapshot_times:
                yield self._build_snapshot()

    def build_final_sign(self) -> GeneratedObject:
        """Return the sign of life that the last generation leaves."""
        final = FinalState(self._machine.revision, False, 0, 1, self._founded_ms, ())
        sign = SignOfLife(self._timeline, ("",), self._clock.time_ms(), final)
        sealed = seal_sign(sign, CLUSTER, self._key)
        return self._build_object(CLAIMS + build_sign_name(CLUSTER), sealed)

    def _begin_generation(self, generation: int) -> None:
        machine = self._machine
        history = self._history
        ancestors = self._lineage if history.is_legacy else self._lineage[-len(history.retained) :]
        self._lineage = (*ancestors, (generation, secrets.token_hex(8)))
        if generation > 1:  # Loading all rows again, as a restore does, would take minutes in all.
            known = [(machine.revision, machine.time_ms)]
            machine._rows.revision = choose_unused_revision(self._clock.time_ms(), known)
            machine._rows.epoch = generation
        machine.journal = None
        machine.ensure_journal()

    def _list_stored_lineage(self) -> tuple[tuple[int, str], ...]:
        history = self._history
        is_recent = self._lineage[-1][0] in history.generations[-_FULL_LINEAGES:]
        if is_recent or not history.is_script:
            return self._lineage
        return self._lineage[-_FULL_LINEAGES:]

    def _run_task(self) -> None:
        catalogue = self._catalogue
        lock = TASK_LOCK_PREFIX + "tick"
        lease = secrets.token_bytes(16)
        fence = catalogue.leases.take(lock, lease, _NODE, 15, "", secrets.token_bytes(16))
        plan = build_plan("@every 1s", "UTC", None, "leave")
        holder = TaskHolder(_NODE, fence)
        if run := catalogue.tasks._claim("tick", plan, holder):
            catalogue.tasks._record_end("tick", run, TaskRunState.DONE, None)
        catalogue.leases.release(lock, lease).result()

    def _record_metrics(self, duration_ms: int) -> None:
        now_ms = self._clock.time_ms()
        minutes = range((now_ms - duration_ms) // _MINUTE_MS, now_ms // _MINUTE_MS)
        if samples := [(minute * _MINUTE_MS, float(minute % 100)) for minute in minutes]:
            self._catalogue.metrics.append_all((name, labels, samples) for name, labels in _SERIES)

    def _build_snapshot(self) -> GeneratedObject:
        now_ms = self._clock.time_ms()
        view = self._machine.view()
        status = self._replicator.status()
        header = replace(
            build_manifest_header(view, status, CLUSTER, _NODE, now_ms, stale=False),
            lineage=self._list_stored_lineage(),
            retention=_POLICY,
            replaces=tuple(sorted(self._ends[-_REPLACES_MAX:])),
        )
        path = self._spool / "generated.tar.gz"
        audit_head = self._machine.audit.copy().head()
        write_view(path, view, header, [self._key], None, self._spool, audit_head, overwrite=True)
        archive = outline(path)
        name = build_archive_record(archive).name
        return GeneratedObject(name, path.read_bytes(), build_metadata(archive), now_ms)

    def _build_segment(self, after: int) -> GeneratedObject:
        journal = self._machine.ensure_journal()
        segment = build_segment(capture_changes(self._replicator, journal, after))
        head = replace(segment.head, lineage=self._list_stored_lineage())
        # A real restore takes these versions from the snapshot.
        versions = dict.fromkeys(filter(is_extension, segment.fingerprints), 1)
        segment = replace(segment, head=head, versions=versions)
        content = encode_segment(segment, None, [self._key], lambda _: None)
        name = build_segment_name(head, sha256(content).hexdigest())
        return self._build_object(CHANGES + name, bytes(content))

    def _build_object(self, name: str, content: bytes) -> GeneratedObject:
        metadata = {DIGEST: sha256(content).hexdigest()}
        return GeneratedObject(name, content, metadata, self._clock.time_ms())
