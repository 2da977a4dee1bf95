"""The rule by which the owner of a secret shares it with jobs."""

from __future__ import annotations

from collections.abc import Mapping
from fnmatch import fnmatchcase


def is_shared_with_job(metadata: Mapping[str, str], job: str) -> bool:
    """Return whether a secret's `jobs` metadata, a comma-separated list of globs, matches `job`."""
    return any(fnmatchcase(job, glob.strip()) for glob in metadata.get("jobs", "").split(","))
