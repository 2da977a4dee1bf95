"""Turn evidence about stored objects into findings for the damage record. No I/O."""

from __future__ import annotations

from ..catalogue.damage import Finder, Finding
from .names import parse_archive_name, parse_segment_name


def build_finding(
    name: str, found_ms: int, found_by: Finder, *, is_missing: bool = False
) -> Finding:
    """Return the finding that the snapshot or change segment called `name` is damaged or lost."""
    if (segment := parse_segment_name(name)) is not None:
        extent = segment.generation, segment.after, segment.revision
        return Finding("segment", name, *extent, found_ms, found_by, is_missing)
    snapshot = parse_archive_name(name)
    assert snapshot is not None, name
    extent = snapshot.generation, snapshot.revision - 1, snapshot.revision
    return Finding("snapshot", name, *extent, found_ms, found_by, is_missing)
