"""Pure functions that describe a job's progress as its status."""

from __future__ import annotations

from collections.abc import Sequence

from ..toolkit.jobs import KEEP, Allocation, JobSpec, JobState, JobStatus
from ..toolkit.text import format_count
from .plan import Observation


def describe_unplanned(
    state: JobState, message: str, job_revision: int, desired: int, seen: Observation
) -> JobStatus:
    """Return the status of a job that is held or blocked, and therefore runs on as it is."""
    machines = {
        name: _describe_replica(name, KEEP if replica.version else None, seen)
        for name, replica in seen.replicas.items()
        if replica.version or not replica.is_gone
    }
    return JobStatus(state, job_revision, desired, _count_running(seen), None, message, machines)


def describe_progress(
    spec: JobSpec, allocation: Allocation, wanted: Sequence[str], seen: Observation
) -> JobStatus:
    """Return the status of a job that is to follow `allocation`."""
    state, message = _choose_state(spec, allocation, wanted, seen)
    machines = {
        name: _describe_replica(name, digest, seen) for name, digest in allocation.machines.items()
    }
    revision, running = allocation.job_revision, _count_running(seen)
    return JobStatus(state, revision, spec.replicas, running, allocation.target, message, machines)


def _choose_state(
    spec: JobSpec, allocation: Allocation, wanted: Sequence[str], seen: Observation
) -> tuple[JobState, str]:
    target, stable, assignments = allocation.target, allocation.stable, allocation.machines
    if allocation.failure:
        outcome = f"; rollback to {stable}" if stable and spec.update.rollback else ""
        return "failed", f"version {target} {allocation.failure}{outcome}"
    leaving = [name for name in assignments if name not in wanted]
    if leaving and not all(assignments.get(name) for name in wanted):
        return "waiting", f"{', '.join(leaving)} must first confirm that the job has stopped there"
    pending = [m for m in wanted if assignments[m] != target or not seen.is_ready(m, target)]
    starting = [name for name in pending if seen.is_available(name)]
    is_updating = stable != target or any(assignments[name] != target for name in starting)
    if (starting and is_updating) or (not pending and any(map(seen.is_available, leaving))):
        return "rolling", ""
    if pending:
        return "waiting", f"it is not ready on {', '.join(pending)}"
    if len(wanted) < spec.replicas:
        missing = format_count(spec.replicas - len(wanted), "more machine")
        return "waiting", f"it needs {missing}: ready, not drained, with a {spec.driver} driver"
    return "stable", ""


def _count_running(seen: Observation) -> int:
    return sum(seen.is_available(name) and seen.is_serving(name) for name in seen.replicas)


def _describe_replica(machine: str, digest: str | None, seen: Observation) -> str:
    if machine not in seen.machines:
        return "not enrolled"
    if not seen.is_available(machine):
        return "lost" if seen.machines[machine].state == "lost" else "no report"
    if digest is None:
        return "stopping"
    replica = seen.replicas.get(machine)
    if replica is None or digest not in (replica.version, KEEP):
        return f"{digest} starting"
    if replica.is_ready:
        return f"{replica.version} ready" + (
            f"; warning: {replica.warning}" if replica.warning else ""
        )
    return f"{replica.version} not ready" + (f": {replica.error}" if replica.error else "")
