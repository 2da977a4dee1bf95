"""Connect the sign of life to the engine and the data directory of a running node.

The sign of life is the object that a running cluster overwrites at each backup destination. A sole
node (one without peers or other members) can store a final sign when it stops cleanly. A successor
is a node that has restored the backups to take this node's place.
"""

from __future__ import annotations

import math
import threading
from collections.abc import Sequence
from dataclasses import replace
from typing import TYPE_CHECKING

from ...backup.inventory.destination_records import compute_url_id
from ...base.clock import Clock
from ...base.codec import unpack
from ...config.model import Storage
from ...crypto.keys import BackupKey
from ...raft.generations import markers
from ...raft.generations.lock_pause import LOCK_PAUSE_S
from ...recovery.automatic.sign_of_life import SignOfLife
from ...recovery.automatic.succession import describe_replacement
from ...recovery.facts import FinalState
from ...services.backup_records.declarations import KEY_COPIES
from ...services.backup_records.last_loss import read_last_loss
from ...state.rows import LOCKS
from ...tasks.records import LastLoss
from ..restores.engine_calls import call_on_engine
from ..restores.generation_conflicts import GenerationConflicts
from .sign_writer import build_sign, describe_cluster

if TYPE_CHECKING:
    from ...raft.runtime import Runtime
    from ..keys.loading import NodeKeys
    from .start_mark import StartMark


def is_sole_node(runtime: Runtime) -> bool:
    return not runtime.generations.settings.peers and len(runtime.status().members) <= 1


class SigningMember:
    """The `SigningNode` of a running node. Thread-safe."""

    def __init__(
        self,
        runtime: Runtime,
        conflicts: GenerationConflicts,
        keys: NodeKeys,
        mark: StartMark,
        clock: Clock,
    ) -> None:
        self._runtime = runtime
        self._generations = runtime.generations
        self._conflicts = conflicts
        self._keys = keys
        self._mark = mark
        self._clock = clock
        self._lock = threading.Lock()
        self._successors: set[str] = set()

    def describe_cluster(self) -> SignOfLife | None:
        """Return the current sign, or None unless the node is a member of a confirmed cluster."""
        # Check for a split-brain conflict directly. The published status shows it a moment later,
        # and in that moment this node could overwrite its successor's sign.
        if self._generations.contested is not None:
            return None
        sign = describe_cluster(self._runtime)
        if sign is None or not self.is_sole():
            return sign
        return replace(sign, starting_from=self._mark.read_revision())

    def describe_uploader(self) -> SignOfLife | None:
        """Return the sign of the timeline whose backups the node may upload, or None.

        Normally, only a node that stores signs may upload. A node whose log has filled the disk is
        the exception: it stores no sign, but must upload its local snapshots before it can delete
        them to make room.
        """
        generations = self._generations
        is_current = generations.confirmed and generations.contested is None
        if is_current and self._runtime.is_disk_full:
            return build_sign(self._runtime, self._runtime.status())
        return self.describe_cluster()

    def list_keys(self) -> Sequence[BackupKey]:
        """Return all keys. The first one seals the sign."""
        return self._keys.all_keys

    def is_sole(self) -> bool:
        return is_sole_node(self._runtime)

    def give_way(self, timeline: str) -> bool:
        """Become read-only for the successor `timeline`. Return whether the node is read-only.

        A process gives way only once to each successor. Otherwise the next reading of the same sign
        would undo an operator's `heroctl cluster resume`.
        """
        if self._runtime.is_disk_full:
            # The full disk has already made the node read-only. Once there is room, the node reads
            # the successor's sign again, and gives way then.
            return True
        with self._lock:
            header = self._generations.directory.header
            if header is not None and timeline not in self._successors:
                reason = describe_replacement(timeline)
                self._conflicts.contest(header.restore_id, reason, even_if_confirmed=True)
                self._successors.add(timeline)
                call_on_engine(self._runtime, self._runtime.publish_status)
            return self._generations.contested is not None

    def has_final_marker(self) -> bool:
        """Return whether the node grants no locks, because its disk records a final sign."""
        return self._generations.has_final_sign

    def clear_final_marker(self) -> None:
        """Delete the disk's record of a final sign, so that the node may grant locks again."""
        now_s = self._clock.monotonic_s()
        call_on_engine(self._runtime, lambda: self._generations.clear_final_sign(now_s))

    def read_founding_marker(self, storage: Storage) -> Sequence[str] | None:
        """Return the first starts that this node passed over at `storage`, if it founded there."""
        marker = self._generations.directory.read_marker(markers.FOUNDING) or {}
        is_founder = compute_url_id(storage) in marker.get("destinations", ())
        return marker.get("passed_over", ()) if is_founder else None

    def record_final_sign(self, sign: SignOfLife, revision: int) -> SignOfLife:
        """Record on the disk that this stopped node has a final sign, and return that sign.

        The record must exist before the sign is uploaded. If the node restarts with this disk, the
        record keeps it from granting locks until it has overwritten the sign and found no successor
        at one destination, or an operator has run `heroctl cluster resume`.

        Raises:
            FileFault: The record cannot be written, so the sign must not be stored.
        """
        self._generations.directory.write_marker(markers.FINAL_SIGN, {})
        machine = self._runtime.machine
        loss = read_last_loss(machine) or LastLoss(machine.epoch, sign.time_ms)
        pause_s = self._generations.lock_pause_ends_s - self._clock.monotonic_s()
        pause_ms = math.ceil(1000 * min(max(0.0, pause_s), LOCK_PAUSE_S))
        # The successor must grant no lock while a client may still hold one. The stopped engine
        # renews no lease, so it is enough to wait for the longest held TTL, or for the rest of this
        # node's own lock pause (the time after a restore without new locks) if that is longer.
        locks = [unpack(row) for _, row in machine.view().items(LOCKS)]
        pause_ms = max([pause_ms, *(lock["ttl_ms"] for lock in locks)])
        # A holder can call `cp.locks.hold` again with a shorter TTL, which overwrites the stored
        # TTL while the earlier promise still applies. If any current lock was taken with `hold`,
        # the successor waits for the longest possible TTL.
        has_holds = any("is_hold" in lock for lock in locks)
        key_ids = (key.key_id for key in self.list_keys())
        copied = tuple(each for each in key_ids if KEY_COPIES[each].read_state(machine))
        final = FinalState(revision, has_holds, pause_ms, loss.intact_epoch, loss.until_ms, copied)
        return replace(sign, final=final)
