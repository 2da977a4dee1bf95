"""Read and overwrite a member's sign of life at one destination, and notice a successor there.

The sign of life is an object that shows empty nodes that the cluster still runs. About every 30 s,
each member reads it, and overwrites it unless another member has renewed it. So one member writes,
and another takes over within about a minute if the writer stops. With write-only credentials, all
members write. If only the leader signed, the cluster would look dead whenever the leader alone
could not reach the destination.

After 90 s without a new sign, an empty node may restore the backups and become this node's
successor. It first stores a claim, which announces the restore, and later its own sign.

- A gap is more than 75 s in which this node has neither stored a sign here nor seen another member
  renew it. A process that has just started is also in a gap, until it has stored its first sign.
- A final sign announces a clean stop, and lets a successor restore immediately. The final marker is
  a file that this node writes to its disk before it uploads such a sign.
- A node is in doubt while it may have a successor: during a gap, for 90 s afterwards, and while it
  has the final marker.
- A sole node has no peers or other members. If it reads a successor's sign while it is in doubt, it
  gives way: it becomes read-only, until an operator runs `heroctl cluster resume`.
- A marked sign says that a sole node is still starting. If that node has founded its cluster, a
  successor founds another one, and stores no claim. The founding marker is a file that a sole
  node writes before it founds a cluster. Such a node also gives way to the signs of other clusters,
  and to their snapshots (`founder_check.py`).
"""

from __future__ import annotations

import logging
import math
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import cached_property
from typing import Final, NamedTuple, Protocol

from ...backup.storage.base import BackupStorage
from ...backup.storage.factory import CLAIMS, open_claim_storage
from ...backup.storage.mount_point import MOUNT_HINT, protect_mount_point
from ...backup.storage.watchdog import Watchdog
from ...backup.storage.write_only import WRITE_PROBE
from ...base.clock import Clock
from ...base.threads.pool import DaemonThreadPool
from ...config.model import Storage
from ...crypto.keys import BackupKey
from ...errors import (
    ArchiveError,
    Busy,
    HeroctlError,
    ObjectMissing,
    StorageDenied,
    StorageUnavailable,
)
from ...raft.generations.rules import Hold
from ...recovery.automatic.sign_of_life import (
    SIGN_BYTES_MAX,
    SignOfLife,
    build_sign_name,
    open_sign,
    seal_sign,
)
from ...recovery.automatic.succession import is_rival_of_founder, is_successor
from ...recovery.facts import Claim
from ...recovery.source.claims import list_claims, list_recent_claims
from ...services.backup_records.backup_store import Backups
from ...values.timeline_ids import parse_timeline_id
from .founder_check import RIVAL_WAIT_S, FounderCheck

SIGN_INTERVAL_S: Final = 30.0
READ_TIMEOUT_S: Final = 3.0
_RETRY_S: Final = 5.0
_LATE_S: Final = 2.0
# A search for a successor is valid for this long, so that a write costs no listing. A successor
# that stores its claim just afterwards waits longer (CLAIM_WAIT_S) before it lists the backups.
_CHECK_VALID_S: Final = 1.0
# After this long without storing a sign, the node assumes that it may have been replaced. The value
# leaves a margin below the 90 s for which a successor waits.
_GAP_S: Final = 75.0
# After a gap, the node keeps looking for a successor for this long. A successor that was still
# restoring when the gap ended needs the time to store its first sign.
_DOUBT_S: Final = 90.0

log: Final = logging.getLogger("heroctl.backup")


class SigningNode(Protocol):
    """The member whose sign is stored. Its methods are thread-safe, and may raise HeroctlError."""

    def describe_cluster(self) -> SignOfLife | None:
        """Return the current sign, or None unless the node is a member of a confirmed cluster."""

    def describe_uploader(self) -> SignOfLife | None:
        """Return the sign of the timeline whose backups the node may upload, or None."""

    def list_keys(self) -> Sequence[BackupKey]:
        """Return all keys. The first one seals the sign."""

    def is_sole(self) -> bool:
        """Return whether the node has no peers and no other member."""

    def give_way(self, timeline: str) -> bool:
        """Become read-only for a successor. Return False if an operator has overridden that."""

    def has_final_marker(self) -> bool:
        """Return whether the node grants no locks, because its disk records a final sign."""

    def clear_final_marker(self) -> None:
        """Delete the disk's record of a final sign, so that the node may grant locks again."""

    def read_founding_marker(self, storage: Storage) -> Sequence[str] | None:
        """Return the first starts that this node passed over at `storage`, if it founded there."""


class _Moment(NamedTuple):
    """A monotonic and a wall time, because the monotonic clock may stop while a machine sleeps."""

    monotonic_s: float = -math.inf
    wall_s: float = -math.inf

    def measure_since(self, earlier: _Moment) -> float:
        return max(self.monotonic_s - earlier.monotonic_s, self.wall_s - earlier.wall_s)


class SignDestination:
    """One destination of the sign. Only one thread at a time may call `store`.

    Attributes:
        is_offsite: Whether the destination survives the loss of the nodes' site.
        is_readable: Whether the last attempt could read the sign.
        is_locked: Whether the last failure looks like a bucket lock: the sign could be read, but
            overwriting it was denied.
        failure: Why the last attempt failed, and what to do about it.
        failing_since_s: The monotonic time at which the current failures began, or infinity.
        stored: The last sign that this node has stored, or has seen another member store.
    """

    def __init__(
        self,
        config: Storage,
        cluster: str,
        node: SigningNode,
        clock: Clock,
        backups: Backups | None,
    ) -> None:
        self._backups = backups
        self.name = config.name
        self.is_offsite = config.offsite
        self.is_readable = False
        self.is_locked = False
        self.failure: Hold | None = None
        self.failing_since_s = math.inf
        self.stored: SignOfLife | None = None
        self._config = config
        self._cluster = cluster
        self._sign_name = build_sign_name(cluster)
        self._node = node
        self._clock = clock
        self._content: object = None  # The content that the last attempt tried to store.
        self._known: bytes | None = None  # The bytes that the last attempt wrote, or else read.
        self._attempted_at = _Moment()
        self._stored_at = _Moment()
        self._checked_at = _Moment()  # When the last search began that found no successor.
        self._announced_s = -math.inf  # When the upload of the first marked sign ended.
        self._founder_check = FounderCheck(config, cluster)
        self._steady_from_s = math.inf
        self._was_interrupted = False  # Whether it has had a gap after its first sign.
        # Whether this node wrote its sign after a gap without knowing what it overwrote. That may
        # have been a successor's sign, in which case only the claims still reveal the successor.
        self._has_overwritten_unread = False
        # Whether this node has given way. If it serves nevertheless, an operator has resumed it,
        # and the successor's recent claim must not block its backups.
        self._has_given_way = False

    @property
    def has_unmarked_sign(self) -> bool:
        """Whether `stored` is the sign of a node that has finished starting."""
        return self.stored is not None and not self.stored.is_marked

    def is_due(self, sign: SignOfLife) -> bool:
        """Return whether the interval has passed, or the sign's content or key is new."""
        is_failing = self.failure is not None and not self.is_locked
        is_urgent = is_failing or self._node.has_final_marker()
        interval_s = _RETRY_S if is_urgent else SIGN_INTERVAL_S
        is_new = self._describe_content(sign) != self._content
        return is_new or self._read_clocks().measure_since(self._attempted_at) >= interval_s

    def store(self, sign: SignOfLife) -> None:
        """Read the stored sign, and overwrite it with `sign`.

        Nothing is written if this node gives way, or if another member has just renewed the sign.
        """
        now = self._read_clocks()
        if now.measure_since(self._attempted_at) > SIGN_INTERVAL_S + _LATE_S:
            # This attempt is late, as after a suspension. Another member's renewal since the last
            # attempt may be old by now, so write the sign even if it has changed.
            self._known = None
        self._attempted_at = now
        self._content = self._describe_content(sign)
        try:
            if not self._read_and_overwrite(sign):
                # The node has given way. Keep the sign due, so that it is stored as soon as an
                # operator resumes the node.
                self._content = None
                return
        except HeroctlError as error:
            self._record_failure(error)
            return
        # Check for a gap after the requests, because the process may have been suspended during
        # one. If the requests were slow, a successor may also have signed between the read and the
        # upload.
        if self._has_gap():
            self._steady_from_s = self._clock.monotonic_s() + _DOUBT_S
            self._was_interrupted = self.stored is not None
            self._has_overwritten_unread |= self._read_clocks().measure_since(now) > READ_TIMEOUT_S
        # Record when the attempt began, so that a suspension after the upload counts as a gap.
        self._stored_at = now
        if self.stored is None and sign.is_marked:
            self._announced_s = self._clock.monotonic_s()
        self.stored = sign
        self.failure = None
        self.failing_since_s = math.inf
        if sign.final is None:
            # Any final sign of the last shutdown is now overwritten at this destination, so the
            # node may grant locks again unless a successor has stored a claim here. After an error,
            # the marker remains, the status warns about it, and the next attempt checks again.
            with suppress(HeroctlError):
                if self._node.has_final_marker() and self._find_later_claim(sign) is None:
                    self._node.clear_final_marker()

    def check_not_replaced(self) -> None:
        """Raise StorageUnavailable if a sole node must not upload backups here now. Thread-safe.

        A node that wakes from a suspension may have been replaced. If it uploaded even one more
        backup, the destination would have two conflicting histories, and the next automatic
        recovery would need an operator.
        """
        if not (self._node.is_sole() and self._is_in_doubt()):
            return
        sign = self._node.describe_uploader()
        now = self._read_clocks()
        is_checked = now.measure_since(self._checked_at) < _CHECK_VALID_S
        if sign is not None and is_checked and not self._is_founding(sign):
            return
        try:
            is_replaced = sign is None or self._may_be_replaced(sign)
        except StorageUnavailable:
            raise
        # Allow the upload after any other error, such as a denial for write-only credentials.
        # Unlike an outage, a denial does not end by itself, so waiting for the check would stop the
        # backups.
        except HeroctlError:
            is_replaced = False
        # Another thread may have given way during the requests.
        if is_replaced or self._node.describe_uploader() is None:
            raise StorageUnavailable(
                f"{self.name}: another node may have replaced this one", hint="run heroctl status"
            )
        self._checked_at = now

    def _is_founding(self, sign: SignOfLife) -> bool:
        """Return whether this node has founded its cluster here, and may still have a rival."""
        if self._founder_check.is_settled or parse_timeline_id(sign.timeline).generation > 1:
            return False
        return self._node.read_founding_marker(self._config) is not None

    def _may_be_replaced(self, sign: SignOfLife) -> bool:
        needs_claims = self._node.has_final_marker()
        if is_founding := self._is_founding(sign):
            time.sleep(max(0.0, self._announced_s + RIVAL_WAIT_S - self._clock.monotonic_s()))
        # A successor may have signed here since the gap, without having stored its claim here.
        if self._has_gap() or self._was_interrupted or is_founding:
            try:
                if self._give_way_to(self._read(), sign):
                    return True
            except StorageUnavailable:
                needs_claims = True
        if is_founding and (rival := self._founder_check.find_rival(sign.timeline)):
            return self._node.give_way(rival)
        # Check `_has_overwritten_unread` only after the read above. The signing thread may have
        # overwritten a successor's sign meanwhile, so that the read returned this node's own sign.
        needs_claims |= self._has_overwritten_unread
        if needs_claims:
            return self._find_later_claim(sign) is not None
        # A successor may have stored its claim but no sign yet, and this node reads the sign only
        # every 30 s. A recent claim of a later generation is therefore enough to delay the upload.
        return not self._has_given_way and self._has_new_later_claim(sign)

    def _read_and_overwrite(self, sign: SignOfLife, *, is_retry: bool = False) -> bool:
        """Return True once the sign is current, or False if this node has given way."""
        has_gap = self._has_gap()
        known = self._known
        self._known = None
        if not self._is_in_doubt():
            self._has_overwritten_unread = False
            self._has_given_way = False
        # A slow read is normally abandoned, so that the sign is stored on time. After a gap, a sole
        # node waits for the read instead, because it could otherwise overwrite a successor's sign.
        # So does a node whose sign is still marked: the read may be slow because of a suspension,
        # and a founder's successor leaves no claim that would reveal it later.
        needs_response = (has_gap or not self.has_unmarked_sign) and self._node.is_sole()
        read_at = self._read_clocks()
        try:
            sealed = self._read() if needs_response else _call_within(READ_TIMEOUT_S, self._read)
        except (HeroctlError, TimeoutError) as error:
            self.is_readable = False
            # After a gap, a successor may be running. Do not overwrite its sign unseen with a final
            # sign, which would tell empty nodes that the cluster has stopped.
            if sign.final is not None and has_gap:
                raise
            if needs_response and isinstance(error, StorageUnavailable) and not is_retry:
                # The read failed in an outage. If the outage ended now, the upload would overwrite
                # a successor's sign unseen. Upload an empty test object instead, which raises if
                # the outage continues, and then read again.
                with suppress(StorageDenied):
                    self._storage.put_bytes(WRITE_PROBE, b"")
                return self._read_and_overwrite(sign, is_retry=True)
            self._has_overwritten_unread |= has_gap
        else:
            self.is_readable = True
            if self._give_way_to(sealed, sign):
                return False
            if self._read_clocks().measure_since(read_at) > _GAP_S and not is_retry:
                # The node was suspended, so a successor may have signed since this reading.
                return self._read_and_overwrite(sign, is_retry=True)
            self._known = sealed
            if known is not None and sealed != known and self._has_same_content(sealed, sign):
                return True  # Another member has renewed it.
        self._upload(sign)
        return True

    def _give_way_to(self, sealed: bytes | None, sign: SignOfLife) -> bool:
        """Give way if these bytes are the sign of a successor, and return whether the node did.

        A node that has signed without a gap for 90 s does not give way, unless its disk still
        records a final sign. This keeps a trial restore that uses the same destination from making
        a healthy production cluster read-only.
        """
        if sealed is None or not (self._node.is_sole() and self._is_in_doubt()):
            return False
        if (timeline := self._find_successor(sealed, sign)) is None:
            return False
        # A node that is storing its final sign has already stopped its engine, so it only has to
        # leave the successor's sign in place.
        is_read_only = sign.final is not None or self._node.give_way(timeline)
        self._has_given_way = True
        return is_read_only

    def _find_successor(self, sealed: bytes, sign: SignOfLife) -> str | None:
        """Return the timeline of the stored sign `sealed`, if it has replaced that of `sign`."""
        try:
            other = open_sign(sealed, self._cluster, self._node.list_keys())
        # A successor that has changed the key writes a sign that this node cannot decrypt. Look for
        # its claim instead, whose name is not encrypted.
        except ArchiveError:
            return self._find_later_claim(sign)
        passed_over = self._node.read_founding_marker(self._config)
        is_rival = passed_over is not None and is_rival_of_founder(
            other, sign.timeline, passed_over, has_started=self.has_unmarked_sign
        )
        return other.timeline if is_rival or is_successor(other.timeline, sign.timeline) else None

    def _has_same_content(self, sealed: bytes | None, sign: SignOfLife) -> bool:
        try:
            other = open_sign(sealed or b"", self._cluster, self._node.list_keys()[:1])
        except ArchiveError:
            return False
        return replace(other, time_ms=sign.time_ms) == sign

    def _describe_content(self, sign: SignOfLife) -> object:
        return replace(sign, time_ms=0), self._node.list_keys()[0].key_id

    def _has_gap(self) -> bool:
        """Return whether this node has stored no sign here for _GAP_S, or none since it started."""
        return self._read_clocks().measure_since(self._stored_at) > _GAP_S

    def _is_in_doubt(self) -> bool:
        is_recent = self._clock.monotonic_s() < self._steady_from_s
        return is_recent or self._has_gap() or self._node.has_final_marker()

    def _read_clocks(self) -> _Moment:
        return _Moment(self._clock.monotonic_s(), self._clock.time_ms() / 1000)

    def _record_failure(self, error: HeroctlError) -> None:
        problem = error._describe_at(self.name)
        failure = Hold(
            f"the sign of life cannot be stored at {self.name}: {problem}. A recovery may need "
            "an operator, and a copy of this cluster could take it for lost",
            MOUNT_HINT
            if error._fault == "unmounted"
            else f"make sure that {CLAIMS}{self._sign_name} can be overwritten",
        )
        if self.failure is None:
            log.warning("%s; %s", *failure)
            self.failing_since_s = self._attempted_at.monotonic_s
        self.is_locked = self.is_readable and isinstance(error, StorageDenied)
        self.failure = failure

    # -- Requests

    @cached_property
    def _storage(self) -> BackupStorage:
        storage = open_claim_storage(self._config)
        if self._backups is not None:
            protect_mount_point(self._backups, storage)
        return Watchdog.guard_each_request(storage)

    def _read(self) -> bytes | None:
        try:
            return self._storage.read_start(self._sign_name, SIGN_BYTES_MAX)
        except ObjectMissing:
            return None

    def _upload(self, sign: SignOfLife) -> None:
        sealed = seal_sign(sign, self._cluster, self._node.list_keys()[0])
        try:
            self._storage.put_bytes(self._sign_name, sealed)
        except HeroctlError as error:
            is_busy = isinstance(error.__cause__, Busy)  # Another member is writing the same file.
            if not is_busy or self._node.is_sole():
                raise
        else:
            self._known = sealed

    def _find_later_claim(self, sign: SignOfLife) -> str | None:
        timelines = (claim.timeline for claim in list_claims(self._storage, self._cluster))
        return next((each for each in timelines if is_successor(each, sign.timeline)), None)

    def _has_new_later_claim(self, sign: SignOfLife) -> bool:
        claims = list_recent_claims(self._storage, self._cluster, [sign.timeline])
        later = (claim for claim in claims if is_successor(claim.timeline, sign.timeline))
        return any(map(self._is_recent, later))

    def _is_recent(self, claim: Claim) -> bool:
        stored_ms = self._storage.head(claim.path.removeprefix(CLAIMS)).modified_ms
        return self._clock.time_ms() - stored_ms < 1000 * _DOUBT_S


def _call_within(timeout_s: float, read: Callable[[], bytes | None]) -> bytes | None:
    """Return the result of `read`, or raise TimeoutError and let it finish in the background."""
    pool = DaemonThreadPool(1, "heroctl-sign-read")
    try:
        return pool.submit(read).result(timeout_s)
    finally:
        pool.shutdown(wait=False)
