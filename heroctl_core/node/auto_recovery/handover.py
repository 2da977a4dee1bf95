"""Open and close a node with `cluster.recover`, so that an empty successor can take its place.

A successor needs a snapshot and the sign of life, the object that a running cluster overwrites at
each destination. After starting empty, a node therefore waits a limited time for both to be stored
before `open` returns and it reports that it is ready. Otherwise, if a new release of the program
crashed immediately, the rollback could not recover the cluster. The node reports that it is ready
even without the snapshot and the sign once it has been able to serve for _UNREADY_MAX_S.

A sole node (one without peers or other members) that started empty marks its sign until it has that
snapshot (`start_mark.py`), so that a kill during the start needs no operator. A
successor may ignore a marked sign, so `open` and readiness wait for the unmarked one.

Such a node also stores a final sign when it closes, provided that every destination has every
write. A successor that starts after that sign is stored can restore without waiting.
"""

from __future__ import annotations

import logging
import math
import threading
import time
from typing import TYPE_CHECKING, Final

from ...base.threads.library_threads import create_library_thread, join_threads
from ...errors import FileFault
from ...raft.interface import Mode
from ...recovery.automatic.sign_of_life import SignOfLife
from ...services.backup_records.last_loss import follows_final_sign, read_last_loss
from .sign_destination import READ_TIMEOUT_S
from .sign_writer import SignWriter
from .signing_member import SigningMember
from .start_mark import StartMark

if TYPE_CHECKING:
    from ...backup.continuous.stored_writes import StoredWrites
    from ...raft.runtime import Runtime
    from ..backups.services import NodeBackups

_POLL_S: Final = 0.05
_UNREADY_MAX_S: Final = 30.0  # A destination that fails must not keep the service down.
# The longest that a starting node waits for the destinations if the last shutdown stored a final
# sign, which invited another node to take over. The wait is longer than usual, because this node
# cannot grant locks until it knows that none did.
_AFTER_FINAL_SIGN_S: Final = 10.0
_CLOSE_TIMEOUT_S: Final = 2.0

log: Final = logging.getLogger("heroctl.backup")


def has_unconfirmed_recovery(runtime: Runtime) -> bool:
    """Check whether the node last stopped between an automatic restore and its confirmation.

    Call this before the engine starts.
    """
    return not runtime.generations.confirmed and read_last_loss(runtime.machine) is not None


def is_recovery_pending(runtime: Runtime) -> bool:
    """Check whether the node may have to start or finish a recovery, before the engine starts."""
    return runtime.generations.may_need_recovery or has_unconfirmed_recovery(runtime)


class Handover:
    """The steps that `cluster.recover` adds to opening and closing a node."""

    def __init__(
        self,
        runtime: Runtime,
        member: SigningMember,
        mark: StartMark,
        signs: SignWriter,
        backups: NodeBackups,
        writes: StoredWrites | None,
    ) -> None:
        """Prepare the steps, before the engine starts. Only a node without peers has `writes`."""
        self._runtime = runtime
        self._member = member
        self._mark = mark
        self._signs = signs
        self._backups = backups
        self._writes = writes
        self._has_started_empty = runtime.generations.directory.header is None
        self._is_ready = not is_recovery_pending(runtime)
        self._last_sign: SignOfLife | None = None
        self._closing = threading.Event()
        self._thread = create_library_thread(self._run, name="heroctl-handover")

    @property
    def obstacle(self) -> str | None:
        """Why the node should get no traffic yet even if it has a quorum, or None."""
        if not self._is_ready:
            return "this node is waiting until its sign of life and a first snapshot are stored"
        return None

    def start(self) -> None:
        """Start storing the sign of life.

        A sole node that restarts with its data may have been replaced while it was down. It waits
        briefly for its first reading of the sign, so that it can turn read-only before it serves.
        """
        if self._writes is not None:
            self._writes.start()
        self._signs.start()
        if not self._is_ready:
            self._thread.start()
            return
        timeout_s = _AFTER_FINAL_SIGN_S if self._member.has_final_marker() else READ_TIMEOUT_S
        until_s = time.monotonic() + timeout_s
        while self._member.is_sole() and (left_s := until_s - time.monotonic()) > 0:
            if self._runtime.status().fencing != "starting" or self._runtime.fault is not None:
                self._signs.store_if_due()
                self._signs.wait(left_s)
                return
            time.sleep(_POLL_S / 10)

    def wait_until_recoverable(self, until_s: float) -> None:
        """Block until `_has_finished_starting`, the monotonic time `until_s`, or `stop`."""
        while not (self._closing.is_set() or self._has_finished_starting()):
            if time.monotonic() >= until_s:
                if self._may_serve():
                    self._become_ready_without_backup()
                return
            time.sleep(_POLL_S)
        self._is_ready = True

    def stop(self) -> None:
        """Stop renewing the sign of life. Call this while the engine still runs."""
        if self._closing.is_set():
            return
        self._closing.set()
        self._signs.stop()
        join_threads([self._thread], _CLOSE_TIMEOUT_S)
        # Prepare a final sign only if this process started on an empty disk. A node that keeps its
        # disk will probably return, and each of its restarts would otherwise let another deployment
        # with the same destinations take over immediately.
        if self._has_started_empty and self._member.is_sole():
            self._last_sign = self._member.describe_cluster()

    def close(self) -> None:
        """Store the final sign, if this node may leave one. Call this after the engine stops."""
        if self._writes is not None:
            self._writes.close()
        self._signs.close(self._record_final_sign())

    def _record_final_sign(self) -> SignOfLife | None:
        sign = self._last_sign
        # A second `close` must write nothing, because the data directory is no longer locked.
        self._last_sign = None
        if sign is None or self._runtime.fault or self._runtime.generations.contested:
            return None
        if (revision := self._backups.find_final_revision()) is None:
            return None
        try:
            return self._member.record_final_sign(sign.remove_mark(), revision)
        except FileFault as error:
            log.warning("there is no final sign, so a successor waits as after a crash: %s", error)
            return None

    def _run(self) -> None:
        """Mark the node ready when it has finished starting, or has served for _UNREADY_MAX_S.

        Until the node is ready, `/readyz` fails, so `connect` waits and a load balancer can keep
        traffic away. Direct requests are still served. `open` waits separately, in
        `wait_until_recoverable`, which can also mark the node ready. A sole node then still waits
        for its snapshot, which ends the mark.
        """
        until_s = math.inf
        while (self._mark.is_active or not self._is_ready) and not self._closing.wait(_POLL_S):
            now_s = time.monotonic()
            until_s = min(until_s, now_s + _UNREADY_MAX_S) if self._may_serve() else math.inf
            if self._has_finished_starting():
                self._is_ready = True
            elif now_s >= until_s:
                self._become_ready_without_backup()

    def _has_finished_starting(self) -> bool:
        """Return whether the sign and a snapshot are stored, or the node's state prevents that."""
        runtime = self._runtime
        is_fenced = runtime.status().fencing in ("contested", "suspended")
        if is_fenced or runtime.fault or runtime.machine.is_paused or runtime.machine.is_rehearsal:
            self._mark.end()
            return True
        if (sign := self._member.describe_cluster()) is None:
            if follows_final_sign(runtime.machine):
                # Request the snapshot before the restore is confirmed. Otherwise the backup threads
                # would begin with their slow checks of every old generation, and delay `open`.
                self._backups.request_first_snapshot()
            return False
        if has_snapshot := self._backups.request_first_snapshot():
            self._mark.end()
        self._signs.store_if_due()
        return has_snapshot and self._signs.has_stored(sign.timeline)

    def _may_serve(self) -> bool:
        """Return whether the node has a quorum, and is not in an unconfirmed automatic recovery.

        Such a recovery may still find a rival and give up, which would lose its clients' writes.
        """
        status = self._runtime.status()
        if status.fencing == "unconfirmed" and read_last_loss(self._runtime.machine) is not None:
            return False
        return status.mode in (Mode.NORMAL, Mode.DEGRADED)

    def _become_ready_without_backup(self) -> None:
        if not self._member.is_sole():  # Its signs have no mark, so the thread can end.
            self._mark.end()
        if not (self._is_ready or self._has_finished_starting()):
            log.warning(
                "this node serves before its sign of life and a first snapshot are stored, so an "
                "empty node could not recover it yet; heroctl backup doctor names the obstacle"
            )
        self._is_ready = True
