"""The ids of timelines. A timeline is the history of a cluster between two offline restores."""

from __future__ import annotations

from typing import Final, NamedTuple

_SHORT_ID_DIGITS: Final = 12

Lineage = tuple[tuple[int, str], ...]  # (generation, restore id) pairs, oldest first.


class TimelineId(NamedTuple):
    """The parts of a timeline id. They sort by cluster, then by generation."""

    cluster_id: str
    generation: int
    restore_id: str


def get_generation(lineage: Lineage) -> int:
    """Return the number of the newest generation in a lineage, which must not be empty."""
    generation, _ = lineage[-1]
    return generation


def shorten_id(cluster_id: str) -> str:
    """Return the part of a cluster id that object names and timeline ids contain."""
    return cluster_id[:_SHORT_ID_DIGITS]


def parse_timeline_id(timeline_id: str) -> TimelineId:
    """Split a result of `format_timeline_id` into its parts."""
    cluster_id, generation, restore_id = timeline_id.split("-", 2)
    return TimelineId(cluster_id, int(generation.removeprefix("g")), restore_id)


def format_timeline_id(cluster_id: str, generation: int, restore_id: str) -> str:
    """Return the id that `--timeline` takes and that the manifest field `replaces` uses."""
    return f"{shorten_id(cluster_id)}-g{generation}-{restore_id}"


def list_ancestry(cluster_id: str, lineage: Lineage) -> tuple[str, ...]:
    """Return the timeline ids of a lineage, oldest first. The last is the cluster's own."""
    return tuple(format_timeline_id(cluster_id, *entry) for entry in lineage)
