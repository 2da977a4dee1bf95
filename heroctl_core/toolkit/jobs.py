"""Parse the specs, allocations and statuses of jobs with `run_by: heroctl`."""

from ..values.allocation import (
    ALLOCATIONS_PREFIX,
    DRAINS_PREFIX,
    KEEP,
    RUNNING_PREFIX,
    Allocation,
    JobVersion,
    SecretStamp,
    parse_order,
)
from ..values.job_secrets import is_shared_with_job
from ..values.job_spec import JobSpec, is_run_by_heroctl, parse_job_spec
from ..values.job_status import HELD_MESSAGE, JobState, JobStatus, derive_status
from ..values.proxy_record import PROXIES_PREFIX, ProxyRecord, RouteFailure

__all__ = [
    "ALLOCATIONS_PREFIX",
    "DRAINS_PREFIX",
    "HELD_MESSAGE",
    "KEEP",
    "PROXIES_PREFIX",
    "RUNNING_PREFIX",
    "Allocation",
    "JobSpec",
    "JobState",
    "JobStatus",
    "JobVersion",
    "ProxyRecord",
    "RouteFailure",
    "SecretStamp",
    "derive_status",
    "is_run_by_heroctl",
    "is_shared_with_job",
    "parse_job_spec",
    "parse_order",
]
