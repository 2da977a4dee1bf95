"""The final table of a soak test, which shows each measurement beside its requirement."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class Requirement:
    """One row of the final table. `is_met` is None if the run was too short to tell."""

    subject: str
    required: str
    measured: str
    is_met: bool | None


def format_requirement(requirement: Requirement) -> str:
    """Return the lines of one row of the final table."""
    verdict = {True: "met", False: "NOT MET", None: "unknown"}[requirement.is_met]
    return (
        f"{verdict:9}{requirement.subject}\n"
        f"{'':11}required: {requirement.required}\n"
        f"{'':11}measured: {requirement.measured}"
    )
