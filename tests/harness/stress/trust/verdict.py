"""The result of checking one invariant."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final

_SHOWN_VIOLATIONS: Final = 8


@dataclass(frozen=True, slots=True)
class Verdict:
    """What a check observed and found. It fails if any count in `observations` is zero."""

    invariant: str
    observations: Mapping[str, int]
    details: str
    violations: list[str]

    def format_line(self) -> str:
        """Format the summary for the terminal."""
        counts = ", ".join(f"{count} {name}" for name, count in self.observations.items())
        return f"{self.invariant}: {len(self.violations)} violations in {counts}; {self.details}"

    def list_violations(self) -> list[str]:
        """Return the first violations, and what was never observed."""
        missing = [
            f"observed no {name}; the run may be too short"
            for name, count in self.observations.items()
            if not count
        ]
        messages = [*self.violations[:_SHOWN_VIOLATIONS], *missing]
        return [f"{self.invariant}: {message}" for message in messages]
