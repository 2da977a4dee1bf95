"""Store a running member's sign of life at every destination, as `cluster.recover` requires.

The sign of life is an object that is overwritten about every 30 s, so that empty nodes do not
restore the backups of a running cluster. A final sign says that the cluster's only node has stopped
cleanly, and a marked sign that it is still starting. This module has the threads, and
`node/auto_recovery/sign_destination.py` has the rules.
"""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable
from concurrent.futures import Future, wait
from typing import Final

from ...base.clock import Clock
from ...base.threads.deadlines import limit_wait
from ...base.threads.library_threads import create_library_thread, join_threads
from ...base.threads.pool import DaemonThreadPool
from ...config.model import Config, Storage
from ...raft.generations.rules import Hold
from ...raft.interface import RaftStatus, Replicator
from ...recovery.automatic.sign_of_life import SignOfLife
from ...services.backup_records.backup_store import Backups
from ...values.timeline_ids import format_timeline_id
from .sign_destination import SignDestination, SigningNode

_POLL_S: Final = 1.0
_MARK_POLL_S: Final = 0.05
_ALERT_AFTER_S: Final = 60.0
_CLOSE_TIMEOUT_S: Final = 2.0  # An unresponsive destination must not delay shutdown.
_FINAL_SIGN_REMAINS: Final = Hold(
    "this node grants no locks and runs no tasks, because it has not replaced the final sign of "
    "its last stop, or another node has begun to recover since then",
    "repair the access to the destination; or make sure that no other node runs with it, and run: "
    "heroctl cluster resume",
)

log: Final = logging.getLogger("heroctl.backup")


class _Uploader:
    """The thread of one destination, so that a destination that hangs delays no other."""

    def __init__(self, destination: SignDestination) -> None:
        self.destination = destination
        self.pool = DaemonThreadPool(1, f"heroctl-sign-{destination.name}")
        self.attempt: Future[None] | None = None

    @property
    def is_busy(self) -> bool:
        return self.attempt is not None and not self.attempt.done()

    def submit(self, sign: SignOfLife) -> None:
        self.attempt = self.pool.submit(self.destination.store, sign)
        self.attempt.add_done_callback(_log_unexpected_error)


class SignWriter:
    """The threads that keep the sign of life current. Thread-safe."""

    def __init__(
        self,
        node: SigningNode,
        get_config: Callable[[], Config],
        clock: Clock,
        backups: Backups | None = None,
    ) -> None:
        """Set up the threads. With the records in `backups`, no sign goes to a mount point."""
        self._backups = backups
        self._node = node
        self._get_config = get_config
        self._clock = clock
        self._started_s = clock.monotonic_s()
        # The lock is reentrant, because a signal handler may close the node on the very thread that
        # holds the lock inside `open`.
        self._lock = threading.RLock()
        self._uploaders: dict[Storage, _Uploader] = {}
        self._closing = threading.Event()
        self._thread = create_library_thread(self._run, name="heroctl-sign")

    @property
    def warnings(self) -> tuple[str, ...]:
        """The current problems with the sign, each with its remedy."""
        problems = self._list_problems(self._destinations, 0.0)
        return tuple(f"{hold.reason}; {hold.hint}" for hold in problems)

    @property
    def obstacle(self) -> Hold | None:
        """A problem that has lasted long enough for the alert `recovery_blocked`, or None."""
        destinations = self._destinations
        needed = [each for each in destinations if not _has_substitute(each, destinations)]
        return next(iter(self._list_problems(needed, _ALERT_AFTER_S)), None)

    @property
    def _destinations(self) -> list[SignDestination]:
        return [uploader.destination for uploader in self._uploaders.values()]

    def has_stored(self, timeline: str) -> bool:
        """Return whether a destination has this timeline's sign, and none that works has a mark."""
        working = [each for each in self._destinations if each.failure is None]
        if any(each.stored is not None and each.stored.is_marked for each in working):
            return False
        signs = filter(None, (destination.stored for destination in self._destinations))
        return any(sign.timeline == timeline and not sign.is_marked for sign in signs)

    def start(self) -> None:
        """Start the thread."""
        self._thread.start()

    def stop(self) -> None:
        """Stop renewing the sign, after starting one last upload if that is due.

        If the key has just changed, the stored sign would otherwise stay encrypted with the old
        key.
        """
        with self._lock:
            self.store_if_due()
            self._closing.set()

    def close(self, final: SignOfLife | None = None) -> None:
        """Store the final sign, if any, and wait for the uploads. Call `stop` first.

        Uploads should finish before the node exits. If its replacement saw an ordinary sign arrive,
        it would assume that this node still runs, and refuse to restore. Without a final sign, the
        wait for the uploads is nevertheless limited to _CLOSE_TIMEOUT_S.
        """
        uploaders = self._uploaders.values()
        for uploader in uploaders:
            if final is not None:
                uploader.submit(final)
        self.wait(_CLOSE_TIMEOUT_S if final is None else threading.TIMEOUT_MAX)
        for uploader in uploaders:
            uploader.pool.shutdown(wait=not uploader.is_busy, cancel_futures=True)
            if final is not None and uploader.destination.stored != final:
                log.warning(
                    "the final sign was not stored at %s, so a successor waits as after a crash",
                    uploader.destination.name,
                )
        join_threads([self._thread], _CLOSE_TIMEOUT_S)

    def wait(self, timeout_s: float) -> None:
        """Wait for the attempts that are in progress."""
        attempts = [each.attempt for each in self._uploaders.values() if each.attempt is not None]
        wait(attempts, limit_wait(timeout_s))

    def store_if_due(self) -> None:
        """Start to store the sign at each destination where that is due."""
        with self._lock:
            if self._closing.is_set() or (sign := self._node.describe_cluster()) is None:
                return
            for uploader in self._update_uploaders():
                if not uploader.is_busy and uploader.destination.is_due(sign):
                    uploader.submit(sign)

    def check_not_replaced(self, destination: str) -> None:
        """Raise StorageUnavailable if this node must not upload backups to a destination now.

        While the node is starting, this first waits for its attempt to store a sign there.
        """
        for uploader in self._update_uploaders():
            if uploader.destination.name == destination:
                self._wait_for_first_sign(uploader)
                uploader.destination.check_not_replaced()

    def wait_until_unmarked(self) -> None:
        """Block until the node has stopped marking its sign, or `stop` is called.

        Change segments wait for this. Without the first snapshot, a successor would report them as
        lost writes, although they hold only unanswered writes and the node's own work.
        """
        while self._is_marking():
            self._closing.wait(_MARK_POLL_S)

    def _wait_for_first_sign(self, uploader: _Uploader) -> None:
        """Keep a snapshot from overtaking the sign, because no empty node restores it without one.

        The wait ends with the first attempt, with the mark, or with `stop`.
        """
        while uploader.destination.stored is None and self._is_marking():
            self.store_if_due()
            if uploader.attempt is None or wait([uploader.attempt], _MARK_POLL_S).done:
                return

    def _is_marking(self) -> bool:
        sign = None if self._closing.is_set() else self._node.describe_cluster()
        return sign is not None and sign.is_marked

    def _run(self) -> None:
        while not self._closing.wait(_POLL_S):
            self.store_if_due()

    def _update_uploaders(self) -> list[_Uploader]:
        """Return the uploaders of the destinations that are configured now."""
        with self._lock:
            config = self._get_config()
            uploaders = {}
            for storage in config.backup.storage:
                uploaders[storage] = self._uploaders.get(storage) or _Uploader(
                    SignDestination(
                        storage, config.cluster.name, self._node, self._clock, self._backups
                    )
                )
            self._uploaders = uploaders
        return list(uploaders.values())

    def _list_problems(self, destinations: list[SignDestination], min_age_s: float) -> list[Hold]:
        # A node that is not a serving member stores no sign, and its status already says why.
        if self._node.describe_cluster() is None:
            return []
        latest_s = self._clock.monotonic_s() - min_age_s
        problems = []
        if self._node.has_final_marker() and self._started_s <= latest_s:
            problems.append(_FINAL_SIGN_REMAINS)
        for destination in destinations:
            if (failure := destination.failure) and destination.failing_since_s <= latest_s:
                problems.append(failure)
        return problems


def _has_substitute(locked: SignDestination, destinations: list[SignDestination]) -> bool:
    """Return whether a bucket lock blocks the sign at `locked`, but another destination has it.

    A recovery can use that other sign, so no alert is needed. Only an offsite destination can stand
    in for an offsite one, because the others may be lost with the site.
    """
    return locked.is_locked and any(
        other.is_readable and other.failure is None and (other.is_offsite or not locked.is_offsite)
        for other in destinations
    )


def _log_unexpected_error(attempt: Future[None]) -> None:
    if not attempt.cancelled() and (error := attempt.exception()) is not None:
        log.error("the sign of life is delayed by an unexpected error", exc_info=error)


def describe_cluster(replicator: Replicator) -> SignOfLife | None:
    """Return this node's sign of life, or None unless it is a member of a confirmed cluster.

    A restored cluster is confirmed once it has ruled out that another copy of it still runs.

    A member keeps signing without a quorum. Its data may be newer than the backups, so no empty
    node should restore them. A node that is still joining does not sign, because the sign lists
    the voters, and that node's list may be outdated.
    """
    status = replicator.status()
    machine = replicator.machine
    is_member = any(member.member_id == status.member_id for member in status.members)
    if (
        status.fencing != "serving"
        or not is_member
        or machine.is_incomplete
        or machine.is_rehearsal
    ):
        return None
    return build_sign(replicator, status)


def build_sign(replicator: Replicator, status: RaftStatus) -> SignOfLife:
    """Return the sign of the generation in `status`, with the current time."""
    generation = status.lineage[-1]
    return SignOfLife(
        format_timeline_id(status.cluster_id, generation.number, generation.restore_id),
        tuple(sorted(member.address for member in status.members if member.voter)),
        # After a restart, the replicated time is stale until the node applies a new entry. Use the
        # clock if it is later, so that a new sign does not look old.
        max(replicator.time_ms(), replicator.clock_ms()),
    )
