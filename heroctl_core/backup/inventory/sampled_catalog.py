"""Read only a sample of the manifests, and find out whether the other backups could matter.

A program that starts empty every five minutes leaves thousands of snapshots, and closing it has
time for only a few requests.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from ...values.timeline_ids import parse_timeline_id
from ..naming.names import ArchiveName, SegmentName
from ..naming.timelines import Timeline, group_timelines
from .catalog import Catalog, StoredSnapshot
from .recent_generations import sample_generations
from .segments import get_segment_timeline


@dataclass(frozen=True, slots=True)
class UnreadBackups:
    """The backups at one location that are known only from its listing.

    `segments` has those of the timelines of which no manifest was read, each with its upload time.
    """

    snapshots: Mapping[str, ArchiveName]
    segments: Sequence[tuple[SegmentName, int]]

    def may_hide_rival(self, own: Timeline) -> bool:
        """Check whether another timeline may have written after `own` took over from it.

        That happens if an old disk is started again. A snapshot that is dated after the takeover
        needs no rule here, because its generation counts as recent, and its last ones are read.
        """
        ends: dict[int, int] = {}  # A snapshot's name shows only the generation of its timeline.
        for timeline_id, revision in own.replaces.items():
            generation = parse_timeline_id(timeline_id).generation
            ends[generation] = min(revision, ends.get(generation, revision))
        for name in self.snapshots.values():
            if name.revision > ends.get(name.generation, name.revision):
                return True
        for segment, uploaded_ms in self.segments:
            end = own.replaces.get(get_segment_timeline(segment))
            if uploaded_ms > own.first.wall_ms if end is None else segment.revision > end:
                return True
        return False


class SampledCatalog(Catalog):
    """A catalog that has only a sample of the snapshots of each generation that it reads."""

    def _choose_snapshots(self) -> dict[str, StoredSnapshot]:
        recent = super()._choose_snapshots()
        chosen = sample_generations({name: each.parsed for name, each in recent.items()})
        return {name: recent[name] for name in chosen}

    def list_unread(self, *, with_segments: bool) -> UnreadBackups:
        """Return what this catalog omits. Call this last, or `list_points` would read all of it."""
        listed = self._listed_snapshots
        snapshots = {name: listed[name].parsed for name in listed.keys() - self.snapshots.keys()}
        timelines = group_timelines(self.snapshot_points)
        if not (with_segments and timelines and self._first_generation):
            return UnreadBackups(snapshots, ())
        known_ends = {timeline.id: timeline.last.revision for timeline in timelines}
        # The entry without a timeline makes the listing start at the first segment.
        later = self.segments.list_after_snapshots(timelines[0].cluster_id, {"": 0, **known_ends})
        segments = [
            (segment, self.segments.get_upload_time_ms(name))
            for name, segment in later.items()
            if get_segment_timeline(segment) not in known_ends
        ]
        return UnreadBackups(snapshots, segments)
