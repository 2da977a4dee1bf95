"""Find the members and backups that have a later state than the archive of a restore.

A forced bootstrap from `--latest`, or from a snapshot without a quorum, is meant to keep the latest
writes, so it is refused if later ones are within reach. Any other state is a choice to go back, and
the plan only names what it leaves behind. This module performs no I/O.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from ...base.clock import rfc3339
from ...base.formatting import shell_quote
from ...raft.generations.messages import KEEP_SURVIVOR_COMMANDS
from ...raft.network.handshake import Lineage, extends_lineage
from ...snapshot.manifest import ManifestHeader
from ...values.timeline_ids import get_generation, list_ancestry, shorten_id
from ..facts import (
    METRICS,
    Loss,
    ProbedPeer,
    RestoreOptions,
    RestoreRefusal,
    StoredEnds,
    TargetFacts,
    TimelineEnd,
)

_TO_DISCARD: Final = (
    "or, to discard those writes, stop all nodes and restore without --force-bootstrap"
)


def refuse_outdated_survivor(
    head: ManifestHeader,
    present: TargetFacts,
    peers: Sequence[ProbedPeer],
    newer_backup: TimelineEnd | None,
    options: RestoreOptions,
    losses: Sequence[Loss],
) -> tuple[RestoreRefusal, ...]:
    """Refuse a forced bootstrap that is meant to keep the latest writes, but would not."""
    is_emergency_snapshot = head.stale and head.made_of is None and not options.undo
    if not (options.force_bootstrap and (is_emergency_snapshot or options.newest)):
        return ()
    saved = _rank_log(head, head.lineage, (head.raft_term, head.raft_index))
    own = _rank_log(head, present.lineage, present._log_end)
    best = max(peers, key=lambda peer: _rank_log(head, peer.lineage, peer._log_end), default=None)
    other = () if best is None else _rank_log(head, best.lineage, best._log_end)
    is_own_ahead = own > saved
    if options.newest:  # `saved` is only the position of the snapshot before the change segments.
        is_own_ahead &= present.revision > head.revision and present.time_ms >= head.time_ms
        is_own_ahead &= any(loss.kind != METRICS for loss in losses)
    # No member can save a state beyond a log entry that cannot be applied.
    if best is not None and other > max(saved, own) and present.unapplied is None:
        message = f"{best.name} ({best.address}) may have writes that this snapshot is missing"
        hint = f"on {best.name}, run: {_format_survivor_commands(other)}"
    elif is_own_ahead:
        message = "this node may have writes that this snapshot is missing"
        hint = f"keep them: {_format_survivor_commands(own)}"
    elif newer_backup is not None and not options.newest:
        message = _describe_end(newer_backup)
        latest = "heroctl snapshot restore --latest --force-bootstrap"
        command = options._recover_commands.get(newer_backup.destination, latest)
        hint = f"restore that instead: {command}"
    else:
        return ()
    return (RestoreRefusal(message, f"{hint}; {_TO_DISCARD}"),)


def _rank_log(
    head: ManifestHeader, lineage: Lineage, log_end: tuple[int, int] | None
) -> tuple[int, ...]:
    """Return a key that orders logs as a Raft election does, with later generations above them.

    A log that is unknown, or outside the history of `head`, has the lowest key.
    """
    if log_end is None or not (lineage == head.lineage or extends_lineage(lineage, head.lineage)):
        return ()
    return get_generation(lineage), *log_end


def _format_survivor_commands(rank: tuple[int, ...]) -> str:
    """Return the commands that continue from a member's log, with a file name not yet in use."""
    file = shell_quote(f"emergency-{rank[-1]}.tar.gz")
    return f"heroctl snapshot save {file}, then heroctl snapshot restore {file} --force-bootstrap"


def warn_about_survivors(
    head: ManifestHeader, present: TargetFacts, peers: Sequence[ProbedPeer]
) -> list[str]:
    """Name the other running members that may have writes which this node cannot list as losses."""
    names = ", ".join(
        f"{peer.address} ({peer.name})"
        for peer in peers
        if not (peer.problem or peer.has_quorum)  # Those are a reason to refuse the restore.
        if peer.lineage != present.lineage or not peer._log_end or peer._log_end > present._log_end
    )
    warning = (
        f"running members may have newer writes, which this restore discards: {names}; if heroctl "
        f"status there shows a revision above {head.revision:d}, run this instead "
        f"on the member with the highest: {KEEP_SURVIVOR_COMMANDS}"
    )
    return [warning] if names else []


def find_newer_backup(
    head: ManifestHeader, stored: StoredEnds, options: RestoreOptions
) -> TimelineEnd | None:
    """Return the latest state at a destination, if it is later than the archive's."""
    abandoned = dict(head.replaces)
    generation = get_generation(head.lineage) if head.lineage else 0
    own_timeline = list_ancestry(head.cluster_id, head.lineage)[-1:]
    newer = [
        end
        for end in stored.ends
        if end.timeline.startswith(f"{shorten_id(head.cluster_id)}-")
        and end.revision > abandoned.get(end.timeline, 0)
        and (
            (end.generation, end.revision) > (generation, head.revision)
            # A former leader's log can end in more writes than its successor went on to commit.
            or (head.stale and end.timeline in own_timeline and end._state_ms > head.time_ms)
        )
    ]
    if options.newest:
        # --latest has weighed the timelines and reported gaps, but --dest hides other destinations.
        has_gap = head.made_of is not None and head.made_of.behind_hole
        newer = [end for end in newer if end.timeline in own_timeline and not has_gap]
    return None if options.undo else max(newer, default=None)


def warn_about_newer_backup(end: TimelineEnd, options: RestoreOptions) -> str:
    """Describe a later state than the archive's, and how to restore it."""
    text = _describe_end(end)
    if command := options._recover_commands.get(end.destination):
        return f"{text}; to restore the newest one into an empty data directory: {command}"
    return text if options.newest else f"{text}; --latest restores the newest one"


def _describe_end(end: TimelineEnd) -> str:
    return f"{end.destination} has a newer state, revision {end.revision} at {rfc3339(end.time_ms)}"
