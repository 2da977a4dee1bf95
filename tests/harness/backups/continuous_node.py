"""A node with continuous backup whose background tasks the test calls directly."""

from __future__ import annotations

from pathlib import Path

from heroctl_core.backup.continuous.member_uploads import MemberUploads
from heroctl_core.backup.continuous.segment_writer import SegmentWriter
from heroctl_core.backup.continuous.sender import SegmentSender
from heroctl_core.backup.continuous.spool import Spool
from heroctl_core.backup.health.lag import DestinationLag
from heroctl_core.backup.inventory.segments import SegmentStore
from heroctl_core.backup.naming.names import SegmentName, parse_archive_name, parse_segment_name
from heroctl_core.recovery.planning.content import read_content
from heroctl_core.recovery.source.chain import RecoveryTarget
from heroctl_core.recovery.source.replay import rebuild_archive
from heroctl_core.services.backup_records.backup_records import CONTINUOUS_BACKUP
from heroctl_core.snapshot.archive import open_archive
from heroctl_core.snapshot.change_segment import ChangeSegment, decode_segment
from heroctl_core.state.events import TABLES_NOT_JOURNALED
from heroctl_core.state.view import View
from tests.harness.backups.backed_up import BackedUp
from tests.harness.in_memory.memory_node import KEY

EVERY_S = 10


def read_fingerprints(view: View) -> dict[str, int]:
    """Return the fingerprints of the journaled tables, except the keyring."""
    kinds = set(view.kinds) - TABLES_NOT_JOURNALED - {"keyring"}
    return {kind: view.fingerprint(kind) for kind in kinds if view.count(kind)}


class ContinuousNode(BackedUp):
    """A node with the destinations near and far; `changes` holds their change segments."""

    def __init__(self, folder: Path) -> None:
        super().__init__(folder)
        self.node.replicator.machine.ensure_journal()
        self.begin()

    def begin(self, member_uploads: MemberUploads | None = None) -> None:
        """Simulate a restart, which keeps only the disk and the replicated records."""
        replicator = self.node.replicator
        self.spool = Spool(self.folder / "unsent")
        collisions = self.open_collision_check()
        self.senders = {
            name: SegmentSender(
                replicator, self.backups, store, self.spool, self.clock, collisions, member_uploads
            )
            for name, store in self.changes.items()
        }
        self.segment_writer = SegmentWriter(
            replicator,
            self.backups,
            self.node._keyring,
            lambda: [KEY],
            self.spool,
            [*self.senders.values()],
            self.clock,
            node="memory",
            every_s=EVERY_S,
            member_uploads=member_uploads,
        )

    def advance(self, seconds: float = EVERY_S) -> None:
        """Advance the clock, then run every background task once."""
        self.clock.advance(seconds)
        self.segment_writer.flush_if_due()
        for sender in self.senders.values():
            sender.send_due()
        self.segment_writer.run_maintenance()
        self.segment_writer.update_lag()

    def save(self) -> bool:
        """Run and upload the backup that is due, and return whether there was one."""
        is_due = self.planner.run_due() is not None
        self.store()
        return is_due

    def names(self, place: str = "near") -> list[SegmentName]:
        """Return the parsed names of a destination's segments, in revision order."""
        found = [parse_segment_name(listed.name) for listed in self.changes[place].list()]
        return sorted((each for each in found if each), key=lambda each: each.revision)

    def ranges(self, place: str = "near") -> list[tuple[int, int]]:
        """Return the revision ranges of a destination's segments."""
        return [(each.after, each.revision) for each in self.names(place)]

    def read_segments(self, place: str = "near") -> list[ChangeSegment]:
        """Return a destination's decoded segments, in revision order."""
        store = self.changes[place]
        names = [listed.name for listed in store.list() if parse_segment_name(listed.name)]
        found = [decode_segment(store._objects[name][0], [KEY]) for name in names]
        return sorted(found, key=lambda segment: segment.head.revision)

    def get_lag(self, place: str = "near") -> DestinationLag:
        """Return the lag that the node reports for a destination."""
        return next(
            each for each in self.segment_writer.lag_tracker.lags if each.destination == place
        )

    def restore_fingerprints(self, place: str, folder: Path) -> dict[str, int]:
        """Return the fingerprints of the newest state that one destination can restore."""
        archives = self.stores[place]
        parsed_names = {listed.name: parse_archive_name(listed.name) for listed in archives.list()}
        newest = max((named.state, name) for name, named in parsed_names.items() if named)[1]
        snapshot = folder / "snapshot"
        made = folder / "made"
        snapshot.write_bytes(archives._objects[newest][0])
        made.unlink(missing_ok=True)
        head = rebuild_archive(
            snapshot, SegmentStore([self.changes[place]]), [KEY], RecoveryTarget(), made
        )
        assert head is None or head.made_of is None or not head.made_of.behind_hole
        with open_archive(made if head else snapshot, [KEY]) as archive:
            return read_fingerprints(
                read_content(archive, [KEY]).view
            )  # This decrypts every secret.


def put(node: ContinuousNode, *names: str) -> None:
    for name in names:
        node.node.jobs.put(name, {"image": name})


def store_first_backup(node: ContinuousNode) -> int:
    """Store and record a snapshot and a segment everywhere; return the newest revision."""
    put(node, "a")
    node.advance()
    node.save()
    put(node, "b")
    node.advance()
    node.advance(60)
    near, far = (node.backups._record(f"changes/{name}") for name in node.stores)
    assert near == far and near is not None and near["revision"] == node.ranges()[-1][1]
    return int(near["revision"])


def is_snapshot_requested(node: ContinuousNode) -> bool:
    """Return whether continuous backup has requested a snapshot."""
    return node.backups.runs()[0].by == CONTINUOUS_BACKUP
