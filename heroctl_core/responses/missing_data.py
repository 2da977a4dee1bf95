"""Describe what a stored snapshot is missing, and fail the call that requested it."""

from __future__ import annotations

from ..errors import PartialCopy


def describe_partial_snapshot(omitted_secrets: str | None, missing_data: str | None) -> str | None:
    """Return the warning of a snapshot, or None if it is complete."""
    parts = (omitted_secrets, missing_data and f"this snapshot is missing {missing_data}")
    return "; ".join(filter(None, parts)) or None


def check_no_data_missing(missing_data: str | None, warning: str | None) -> None:
    """Raise PartialCopy with the warning of a stored snapshot, if that has `missing_data`."""
    if missing_data:
        raise PartialCopy(
            warning or missing_data, hint="the rows are stored; fix that cause, then save again"
        )
