"""Decide from the destinations' contents whether a restored node may confirm its timeline.

Each rule is one function, and `find_objection` applies them in order. This module does no I/O.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from ..backup.timelines import Lineage, list_ancestry
from ..base.clock import rfc3339
from .facts import RestoreRefusal, TimelineEnd

CONFIRM_COMMAND: Final = "heroctl cluster resume --others-destroyed"
_KEEP_OTHER: Final = (
    "to keep that cluster, stop this node, move its data directory away and run heroctl join"
)


@dataclass(frozen=True, slots=True)
class RestoredTimeline:
    """A timeline that awaits confirmation.

    `seen` has the last revision of each timeline that the destinations held at the restore.
    """

    cluster_name: str
    cluster_id: str
    lineage: Lineage
    restored_ms: int
    seen: Mapping[str, int]

    @property
    def ancestry(self) -> tuple[str, ...]:
        """The ids of the timelines that led to this one. The last is its own."""
        return list_ancestry(self.cluster_id, self.lineage)

    @property
    def generation(self) -> int:
        return self.lineage[-1][0]


@dataclass(frozen=True, slots=True)
class Claim:
    """An object by which a recovery announced that it is about to confirm `timeline`."""

    timeline: str
    generation: int
    path: str
    destination: str


@dataclass(frozen=True, slots=True)
class DestinationListing:
    """The timelines and claims that one destination holds for a cluster.

    `problem` says why the listing is incomplete, or why this node's claim is missing from it.
    """

    name: str
    is_offsite: bool = False
    ends: tuple[TimelineEnd, ...] = ()
    claims: tuple[Claim, ...] = ()
    problem: str | None = None


def find_objection(
    own: RestoredTimeline, listings: Sequence[DestinationListing], *, is_attended: bool
) -> RestoreRefusal | None:
    """Return why `own` must not be confirmed, or None if it may be.

    An operator who confirms (`is_attended`) is only warned of unchecked destinations, because they
    may have been lost with the site.
    """
    ends = [end for listing in listings for end in listing.ends if end.timeline != own.ancestry[-1]]
    claims = [claim for listing in listings for claim in listing.claims]
    restore_again = (
        f"{_KEEP_OTHER}; or stop both, and restore again to include its last writes: "
        "heroctl snapshot restore --latest --others-destroyed"
    )
    for end in sorted(ends, reverse=True):
        stored = (
            f"timeline {end.timeline} stored revision {end.revision} at {end.destination} at "
            f"{rfc3339(end.time_ms)}"
        )
        twice = f"this cluster was recovered twice: {stored}"
        if is_rival_recovery(own, end):
            return RestoreRefusal(twice, restore_again)
        if has_earlier_recovery_continued(own, end, claims):
            # A second disaster looks the same if the restore could not read a destination.
            path = next(claim.path for claim in claims if claim.timeline == end.timeline)
            keep_own = f"if its machines are permanently gone, delete {path} at every destination"
            return RestoreRefusal(twice, f"{restore_again}; or, {keep_own}")
        if has_stored_since_restore(own, end):
            return RestoreRefusal(
                f"the previous cluster was not destroyed: {stored}, after the restore",
                restore_again,
            )
    for claim in claims:
        if not (is_claim_of_ancestry(own, claim) or is_claim_settled(own, claim, ends)):
            return RestoreRefusal(
                f"another recovery of this cluster has claimed timeline {claim.timeline}",
                f"{_KEEP_OTHER}; if its machine is permanently gone, delete {claim.path} at "
                f"{claim.destination}",
            )
    if is_attended or has_destination_quorum(listings):
        return None
    problems = "; ".join(listing.problem for listing in listings if listing.problem)
    return RestoreRefusal(
        f"a second recovery cannot be ruled out: {problems}",
        f"restore access, or make sure that there is none and run: {CONFIRM_COMMAND}",
    )


def is_other_cluster_running(own: RestoredTimeline, listings: Sequence[DestinationListing]) -> bool:
    """Return whether a rival recovery has stored backups since the restore, and so has a quorum.

    A claim or an older backup proves less: its cluster may have withdrawn or been destroyed. So
    does a backup of the previous cluster, which may be its last upload or have a wrong time.
    """
    ends = (end for listing in listings for end in listing.ends if end.timeline != own.ancestry[-1])
    return any(is_rival_recovery(own, end) and has_stored_since_restore(own, end) for end in ends)


def is_rival_recovery(own: RestoredTimeline, end: TimelineEnd) -> bool:
    """Return whether another timeline comes from a recovery that the restore did not know.

    A restore chooses a generation above every one that it finds.
    """
    return end.generation >= own.generation


def has_earlier_recovery_continued(
    own: RestoredTimeline, end: TimelineEnd, claims: Sequence[Claim]
) -> bool:
    """Return whether a recovered timeline has more backups than the restore saw, of any time.

    The restore may have run between the first uploads of that recovery, and missed its addresses.
    """
    is_claimed = any(claim.timeline == end.timeline for claim in claims)
    return is_claimed and end.revision > own.seen.get(end.timeline, end.revision)


def has_stored_since_restore(own: RestoredTimeline, end: TimelineEnd) -> bool:
    """Return whether another timeline has stored a backup since the restore.

    A backup that the restore already saw does not count, whatever its time, because the old
    cluster's clock may have been ahead.
    """
    return end.revision > own.seen.get(end.timeline, -1) and end.time_ms >= own.restored_ms


def is_claim_of_ancestry(own: RestoredTimeline, claim: Claim) -> bool:
    """Return whether a claim is for this timeline, or for one that it continues."""
    return claim.timeline in own.ancestry


def is_claim_settled(own: RestoredTimeline, claim: Claim, ends: Sequence[TimelineEnd]) -> bool:
    """Return whether the recovery that made a claim was decided before this restore.

    That is so if its own timeline, or one that won against it or followed it, had backups by then.
    A claim never expires by age, because a paused cluster is confirmed but stores nothing.
    """
    known = (end for end in ends if end.timeline in own.seen or end.timeline in own.ancestry)
    return any(end.generation >= claim.generation for end in known)


def has_destination_quorum(listings: Sequence[DestinationListing]) -> bool:
    """Return whether so many destinations were checked that any two recoveries share one.

    That takes a majority, and the first name breaks a tie. If there are offsite destinations, only
    they count, because the others are expected to be lost with the site.
    """
    voters = [listing for listing in listings if listing.is_offsite] or listings
    if not voters:
        return True
    first = min(voters, key=lambda listing: listing.name)
    votes = 2 * sum(listing.problem is None for listing in voters) + (first.problem is None)
    return votes > len(voters)
