"""The scheduler's reconcile loop: read one job, plan, and write its allocation and status."""

from __future__ import annotations

import threading
import time
from collections import Counter
from collections.abc import Callable, Collection, Iterable
from contextlib import suppress
from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING, Final

from ..errors import Invalid, NotApplied, NotFound
from ..toolkit.jobs import (
    ALLOCATIONS_PREFIX,
    DRAINS_PREFIX,
    HELD_MESSAGE,
    Allocation,
    JobState,
    JobStatus,
    JobVersion,
    derive_status,
    is_run_by_heroctl,
    parse_job_spec,
)
from . import plan
from .machines import place_replicas
from .progress import describe_progress, describe_unplanned
from .state_reader import ClusterReader, ClusterState

if TYPE_CHECKING:
    from heroctl_core import Change, Context, Controller, ControlPlane, Job, Node

_WORKERS: Final = 32  # Concurrent writes share a log entry and its disk sync.
_UPGRADE_POLL_S: Final = 5.0


@dataclass(frozen=True, slots=True)
class _Decision:
    """The allocation and status to write, and the seconds until the job's next deadline."""

    allocation: Allocation | None
    status: JobStatus | None = None
    again_s: float | None = None


@dataclass(slots=True)
class _JobMemory:
    """What the scheduler remembers about a job. A new scheduler rebuilds it."""

    placed: frozenset[str] = frozenset()
    secrets: frozenset[str] = frozenset()
    rollout: tuple[int, str] | None = None  # the job's revision and target
    deadlines_s: dict[str, float] = field(default_factory=dict)  # of each starting machine


class JobReconciler:
    """The functions that the scheduler's controller calls. Thread-safe."""

    def __init__(self, cp: ControlPlane, clock: Callable[[], float] = time.monotonic) -> None:
        self._cp, self._clock, self._reader = cp, clock, ClusterReader(cp)
        self._lock = threading.Lock()
        self._jobs: dict[str, _JobMemory] = {}
        self._load: Counter[str] = Counter()
        self._upgraded_revisions: dict[int, int] = {}  # by restored revision
        self._nodes: dict[str, Node] = {}  # as last seen, to find out what a report changed

    def start(self) -> Controller:
        """Stand for election, and schedule jobs while elected."""
        watch: dict[str, Callable[[Change], Iterable[str]]] = {
            "jobs/": self._map_job_change,
            "nodes/": self._map_node_change,
            "secrets/": self._map_secret_change,
            f"settings/{ALLOCATIONS_PREFIX}": lambda c: [c.name.removeprefix(ALLOCATIONS_PREFIX)],
            f"settings/{DRAINS_PREFIX}": lambda _: list(self._jobs),
        }
        return self._cp.control(
            "scheduler", self.reconcile, keys=self.list_jobs, watch=watch, elect=True,
            workers=_WORKERS,
        )  # fmt: skip

    def list_jobs(self) -> list[str]:
        """Return the jobs to reconcile, and recount the allocations on each machine."""
        allocations = self._cp.settings.list(ALLOCATIONS_PREFIX)
        with self._lock:
            self._nodes = {node.name: node for node in self._cp.nodes.list(consistency="stale")}
            for row in allocations:
                name = row.name.removeprefix(ALLOCATIONS_PREFIX)
                with suppress(Invalid):  # The reconcile replaces a malformed allocation.
                    self._record_placement(name, Allocation.from_json(name, row.value))
                self._jobs.setdefault(name, _JobMemory())
            return sorted({*self._jobs, *(job.name for job in self._cp.jobs.list_managed())})

    def _map_job_change(self, change: Change) -> list[str]:
        if change.action == "put" and change.revision != change.value.revision:
            return []  # Only the status has changed.
        is_relevant = is_run_by_heroctl(change.value.spec) or change.name in self._jobs
        return [change.name] if is_relevant else []

    def _map_secret_change(self, change: Change) -> list[str]:
        with self._lock:
            return [name for name, job in self._jobs.items() if change.name in job.secrets]

    def _map_node_change(self, change: Change) -> Collection[str]:
        """Return the jobs whose entries in a report changed, or all if the machine changed."""
        with self._lock:
            old, new = self._nodes.pop(change.name, None), change.value
            if change.action == "put":
                self._nodes[change.name] = new
            names = None if change.action == "delete" else self._reader.diff_reports(old, new)
            return list(self._jobs) if names is None else names & self._jobs.keys()

    def reconcile(self, name: str, context: Context) -> float | None:
        """Bring the allocation and status of one job up to date."""
        with self._lock:  # The watches report changes only for known jobs, so this comes first.
            memory = self._jobs.setdefault(name, _JobMemory())
        watched_secrets = memory.secrets
        state = self._reader.read(context.lock.fence if context.lock else 0)
        job = state.find_managed_job(name)
        try:
            seen = state.observe(name, self._confirm_upgrade(state.restored_revision))
        except NotApplied as error:
            if job is not None:
                status = derive_status(job, state.restored_revision)
                context.report(job, replace(status, message=error.message).to_json())
            return _UPGRADE_POLL_S
        with self._lock:  # Each placement must see the load that the previous one added.
            decision = self._decide(job, seen, state)
            self._record_placement(name, decision.allocation)
            if job is None and not seen.allocation_revision:
                del self._jobs[name]
        self._write_allocation(decision.allocation, seen, context)
        if job is not None and decision.status is not None:
            _write_status(job, decision.status, seen.restored_revision, context)
        # A secret may have changed between the read and the moment at which it became watched.
        return decision.again_s if memory.secrets <= watched_secrets else 0

    def _confirm_upgrade(self, restored_revision: int) -> int:
        """Return the revision since which allocations are protected. Only a restore changes it."""
        if restored_revision not in (known := self._upgraded_revisions):
            known = {restored_revision: self._cp.members.confirm_upgrade()}
            self._upgraded_revisions = known
        return known[restored_revision]

    def _decide(self, job: Job | None, seen: plan.Observation, state: ClusterState) -> _Decision:
        if job is None:
            return _Decision(plan.plan_deletion(seen))
        is_held, desired = job.revision <= seen.restored_revision, 0
        try:
            spec = parse_job_spec(job.name, job.spec)  # An older node may have accepted it.
            self._jobs[job.name].secrets, desired = spec.secret_names, spec.replicas
            if not is_held:
                target = state.stamp_secrets(job.name, spec)
                running, restored = state.iter_running(seen), state.list_restored_secrets(spec)
                obstacle = plan.find_restore_obstacle(target, seen, running, restored)
                if obstacle is None:
                    return self._plan_next_step(job, target, seen)
        except (Invalid, NotFound) as error:
            obstacle = error.message
        job_state: JobState = "held" if is_held else "waiting"
        message = HELD_MESSAGE if is_held else obstacle or ""
        # This allocation is not an order. It records that the job existed after the restore, which
        # distinguishes a later deletion from a job that the backup lacks.
        marker = Allocation(seen.restored_revision) if seen.restored_revision else None
        status = describe_unplanned(job_state, message, job.revision, desired, seen)
        return _Decision(seen.allocation or marker, status)

    def _plan_next_step(self, job: Job, target: JobVersion, seen: plan.Observation) -> _Decision:
        memory, now_s, spec = self._jobs[job.name], self._clock(), target.spec
        if memory.rollout != (rollout := (job.revision, target.digest)):
            memory.rollout, memory.deadlines_s = rollout, {}
        overdue = [name for name, deadline_s in memory.deadlines_s.items() if deadline_s <= now_s]
        placed = {name: digest for name, digest in plan.list_assignments(seen).items() if digest}
        ready = [name for name, digest in placed.items() if seen.is_ready(name, digest)]
        wanted = place_replicas(spec, placed, ready, seen.machines, self._load)
        allocation = plan.plan_allocation(job.revision, target, wanted, seen, overdue)
        is_rolling = allocation.stable != allocation.target and not allocation.failure
        memory.deadlines_s = {
            name: memory.deadlines_s.get(name, now_s + spec.update.deadline_s)
            for name in (plan.list_starting(allocation, seen) if is_rolling else ())
        }
        again_s = max(0, min(memory.deadlines_s.values()) - now_s) if memory.deadlines_s else None
        return _Decision(allocation, describe_progress(spec, allocation, wanted, seen), again_s)

    def _record_placement(self, name: str, allocation: Allocation | None) -> None:
        memory = self._jobs.setdefault(name, _JobMemory())
        assignments = allocation.machines if allocation else {}
        self._load.subtract(memory.placed)
        memory.placed = frozenset(machine for machine, digest in assignments.items() if digest)
        self._load.update(memory.placed)

    def _write_allocation(
        self, allocation: Allocation | None, seen: plan.Observation, context: Context
    ) -> None:
        settings, revision = self._cp.settings, seen.allocation_revision
        name = ALLOCATIONS_PREFIX + seen.job
        if allocation is None and revision:
            command = settings.delete_command(name, expect=revision)
        elif allocation is not None and allocation != seen.allocation:
            command = settings.put_command(name, allocation.to_json(), expect=revision)
        else:
            return
        self._cp.transaction([command], under=context.lock)


def _write_status(job: Job, status: JobStatus, restored_revision: int, context: Context) -> None:
    document = status.to_json()
    # `report` compares too, but needs a round trip to the leader to do so.
    if document != job.status or (job.status_revision or 0) <= restored_revision:
        with suppress(NotFound):  # The deletion causes another reconcile.
            context.report(job, document)
