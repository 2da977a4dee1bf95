"""Explain what the configured destinations still need to meet the 3-2-1 rule."""

from __future__ import annotations

from collections.abc import Iterable


def describe_3_2_1_gap(shortfalls: Iterable[str] = ()) -> str:
    """Name the given unmet requirements, and where the manual says how to meet the rule."""
    unmet = ", ".join(shortfalls)
    details = f" ({unmet})" if unmet else ""
    return f"the 3-2-1 rule needs another destination{details}: see docs/how-to/backups.md, 3-2-1"
