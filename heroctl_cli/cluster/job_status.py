"""Derive the status of a job with `run_by: heroctl` from its document in the HTTP API."""

from __future__ import annotations

from typing import TYPE_CHECKING

from heroctl_core import Job
from heroctl_core.toolkit.jobs import JobStatus, derive_status

if TYPE_CHECKING:
    from heroctl_core.responses.resources import JobJson


def derive_document_status(job: JobJson, restored_revision: int) -> JobStatus:
    """Return the job's present status, which after a put or a restore is not the stored one."""
    meta = job["meta"]
    row = Job(
        *(job["name"], job["spec"], job["labels"], meta["version"], meta["revision"]),
        created_ms=0,
        modified_ms=0,
        status=meta.get("status"),
        status_revision=meta.get("status_revision"),
    )
    return derive_status(row, restored_revision)
