"""Send a returning follower a new Raft snapshot if that is cheaper than the entries it missed."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from ... import limits
from ..log.records import DumpRef
from ..log.unloading import get_data_size
from .replication import Replication, SnapshotShortcut

if TYPE_CHECKING:
    from .node import RaftNode

# A snapshot ends the follower's watches, so it must save more than a quarter of a second.
MISSED_BYTES_MIN: Final = 2 * limits.MIB
_MISSED_TO_STATE_RATIO: Final = 2  # A snapshot is written, verified, sent and loaded.
SHORTCUT_TIMEOUT_S: Final = 30.0  # A follower that cannot load the snapshot then gets the entries.


def plan_catch_up(node: RaftNode, member_id: str) -> bool:
    """Choose how a reconnected follower catches up, and return whether it gets a snapshot."""
    if (follower := node.replication.followers.get(member_id)) is None:
        return False
    start = node.core.next_index(member_id) - node.log.first_index
    missed_entries = node.log.entries[max(1, start) :]
    missed_bytes = sum(get_data_size(data) for data, _, _ in missed_entries)
    limit_bytes = max(MISSED_BYTES_MIN, _MISSED_TO_STATE_RATIO * node.machine.size_bytes)
    if follower.shortcut is None and missed_bytes > limit_bytes:
        until_s = node.clock.monotonic_s() + SHORTCUT_TIMEOUT_S
        follower.shortcut = SnapshotShortcut(node.core.applied_index, until_s)
        node.begin_dump()
    return follower.shortcut is not None or start <= 0


def select_snapshot_recipients(
    replication: Replication,
    connected: set[str],
    dump: DumpRef | None,
    now_s: float,
    *,
    is_writing_dump: bool,
) -> set[str]:
    """Return the followers that get the current snapshot, and end the shortcuts that failed."""
    recipients = replication.needs_snapshot & connected
    for member_id in tuple(recipients):
        follower = replication.followers[member_id]
        if (shortcut := follower.shortcut) is None:
            continue
        if is_writing_dump and (dump is None or dump.index < shortcut.dump_index):
            recipients.remove(member_id)
        elif dump is None or now_s > shortcut.until_s:
            follower.shortcut = None
    return recipients
