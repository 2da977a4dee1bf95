"""Tell a verification what the cluster expects at its destinations, and record what it finds."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, replace

from ..catalogue.backup_records import CopyState, UploadedChanges
from ..catalogue.backups import Backups, change_damage, read_damage
from ..raft.interface import RaftStatus
from .continuous.lag import DestinationLag
from .findings import ExpectedContents, Judgement
from .timelines import format_timeline_id


@dataclass(frozen=True, slots=True)
class DamageRecorder:
    """The connection of a verification to the running cluster, in a node or through its API."""

    read_expectations: Callable[[], Mapping[str, ExpectedContents]]
    record: Callable[[str, Judgement], None]


def read_expectations(
    backups: Backups, raft: RaftStatus, destinations: Iterable[str], lags: Iterable[DestinationLag]
) -> dict[str, ExpectedContents]:
    """Return what each destination holds according to this node's records."""
    if not raft.lineage:
        return {}
    current, expectations = raft.lineage[-1], {}
    timeline = format_timeline_id(raft.cluster_id, current.number, current.restore_id)
    uploads = {lag.destination: lag.uploaded for lag in lags}
    for name in destinations:
        stored = (
            archive.name
            for archive in backups.archives()
            if (copy := archive.copies.get(name))
            and copy.state in (CopyState.OK, CopyState.MISSING)
        )
        uploaded = uploads.get(name) or UploadedChanges(0, 0, 0)
        expectations[name] = ExpectedContents(
            timeline,
            current.number,
            next(stored, None),
            uploaded.after,
            uploaded.revision,
            read_damage(backups, name).findings,
        )
    return expectations


def record_judgement(
    backups: Backups, destination: str, judgement: Judgement, revision: int, now_ms: int
) -> None:
    """Update the damage record of a destination, and wait for a quorum.

    Findings beyond the cluster's `revision` are ignored. The cluster cannot have written those
    objects, and no snapshot would ever answer them.
    """
    found = [replace(new, found_ms=now_ms) for new in judgement.found if new.revision <= revision]
    change_damage(
        backups,
        destination,
        lambda damage: damage.remove(lambda known: known in judgement.disproved).add(found),
    )
