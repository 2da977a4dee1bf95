"""The rule by which the owner of a secret shares it with jobs."""

from __future__ import annotations

from collections.abc import Mapping
from fnmatch import fnmatchcase


def is_shared_with_job(metadata: Mapping[str, str], job: str) -> bool:
    """Return whether a secret's `jobs` metadata, a comma-separated list of globs, matches `job`."""
    return any(fnmatchcase(job, glob.strip()) for glob in metadata.get("jobs", "").split(","))


def describe_unsharing(name: str, previous: Mapping[str, str]) -> str | None:
    """Return the warning for a put without `jobs`, if the secret's `previous` metadata has it."""
    if not (jobs := previous.get("jobs")):
        return None
    return (
        f"secret {name} no longer has metadata.jobs (it was {jobs}), so no job gets the new "
        "value; if they should, put it again with that metadata"
    )
