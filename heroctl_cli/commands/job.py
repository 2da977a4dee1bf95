"""`heroctl job`: manage job definitions."""

from __future__ import annotations

from typing import Any

from heroctl_core.toolkit.jobs import JobStatus

from ..resource import build_resource_group
from .job_progress import run_status_command, wait_for_job
from .job_release import adopt_job, resume_jobs


def _summarize_status(item: dict[str, Any]) -> object:
    """Shorten a status that the scheduler wrote, and return any other status as it is."""
    stored = item["meta"].get("status")
    status = JobStatus.from_json(stored)
    return stored if status is None else f"{status.state} {status.running}/{status.desired}"


command = build_resource_group(
    "job",
    "Manage job definitions, which describe what should run.",
    {
        "IMAGE": "spec.image",
        "REPLICAS": "spec.replicas",
        "LABELS": "labels",
        "STATUS": _summarize_status,
    },
)
for subcommand in (run_status_command, wait_for_job, resume_jobs, adopt_job):
    command.add_command(subcommand)
