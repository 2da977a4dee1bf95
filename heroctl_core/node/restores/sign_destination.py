"""Read and overwrite a member's sign of life at one destination, and notice a successor there."""

from __future__ import annotations

import logging
import math
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import cached_property
from typing import Final, NamedTuple, Protocol

from ...backup.storage.base import BackupStorage
from ...backup.storage.factory import CLAIMS, open_claim_storage
from ...backup.storage.watchdog import Watchdog
from ...backup.storage.write_only import WRITE_PROBE
from ...base.clock import Clock
from ...base.thread_pool import DaemonThreadPool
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
from ...recovery.automatic.succession import is_successor
from ...recovery.facts import Claim
from ...recovery.source.claims import list_claims, list_recent_claims

SIGN_INTERVAL_S: Final = 30.0
READ_TIMEOUT_S: Final = 3.0
_RETRY_S: Final = 5.0
_LATE_S: Final = 2.0
_GAP_S: Final = 75.0  # A successor restores after 90 s without a new sign.
_DOUBT_S: Final = 90.0  # A successor that was still restoring has stored its sign by then.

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
        """Delete that record."""


class _Moment(NamedTuple):
    """A time by both clocks, because the monotonic one may stand still while a machine sleeps."""

    monotonic_s: float = -math.inf
    wall_s: float = -math.inf

    def measure_since(self, earlier: _Moment) -> float:
        return max(self.monotonic_s - earlier.monotonic_s, self.wall_s - earlier.wall_s)


class SignDestination:
    """One destination of the sign. Only one thread at a time may call `store`.

    Attributes:
        name: The name of the destination.
        is_offsite: Whether it outlives the site.
        is_readable: Whether the last attempt could read the sign.
        is_locked: Whether the last failure was a denied upload to a readable destination.
        failure: Why the last attempt failed, and what to do about it.
        failing_since_s: The monotonic time at which the current failures began, or infinity.
        stored: The last sign that this node has stored, or has seen another member store.
    """

    def __init__(self, config: Storage, cluster: str, node: SigningNode, clock: Clock) -> None:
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
        self._content: object = None  # What the last attempt was to store.
        self._known: bytes | None = None  # The object as the last attempt left it.
        self._attempted_at = _Moment()
        self._stored_at = _Moment()
        self._steady_from_s = math.inf
        self._has_overwritten_unread = False  # It may have overwritten the sign of a successor.
        self._has_given_way = False  # If it still serves, an operator has resumed it.

    def is_due(self, sign: SignOfLife) -> bool:
        """Return whether the interval has passed, or the sign's content or key is new."""
        is_failing = self.failure is not None and not self.is_locked
        is_urgent = is_failing or self._node.has_final_marker()
        interval_s = _RETRY_S if is_urgent else SIGN_INTERVAL_S
        is_new = self._describe_content(sign) != self._content
        return is_new or self._read_clocks().measure_since(self._attempted_at) >= interval_s

    def store(self, sign: SignOfLife) -> None:
        """Read the stored sign, and overwrite it unless this node gives way or need not sign."""
        now = self._read_clocks()
        if now.measure_since(self._attempted_at) > SIGN_INTERVAL_S + _LATE_S:
            self._known = None  # A renewal since the last attempt may be too old to rely on.
        self._attempted_at = now
        self._content = self._describe_content(sign)
        try:
            if not self._read_and_overwrite(sign):
                self._content = None  # It signs as soon as an operator resumes it.
                return
        except HeroctlError as error:
            self._record_failure(error)
            return
        if self._has_gap():  # The gap may have begun during the requests.
            self._steady_from_s = self._clock.monotonic_s() + _DOUBT_S
            self._has_overwritten_unread |= self._read_clocks().measure_since(now) > READ_TIMEOUT_S
        self._stored_at = now  # A suspension during the requests must count as a gap.
        self.stored = sign
        self.failure = None
        self.failing_since_s = math.inf
        if sign.final is None:
            with suppress(HeroctlError):  # The node warns while the marker remains.
                if self._node.has_final_marker() and self._find_later_claim(sign) is None:
                    self._node.clear_final_marker()

    def check_not_replaced(self) -> None:
        """Raise StorageUnavailable if a sole node must not upload backups here now. Thread-safe.

        One late backup of a replaced node would keep its successor from being recovered.
        """
        if not (self._node.is_sole() and self._is_in_doubt()):
            return
        sign = self._node.describe_uploader()
        try:
            is_replaced = sign is None or self._may_be_replaced(sign)
        except StorageUnavailable:
            raise
        except HeroctlError:  # A denial does not end by itself, and must not stop the backups.
            return
        # Another thread may have given way during the requests.
        if is_replaced or self._node.describe_uploader() is None:
            raise StorageUnavailable(
                f"{self.name}: another node may have replaced this one", hint="run heroctl status"
            )

    def _may_be_replaced(self, sign: SignOfLife) -> bool:
        needs_claims = self._node.has_final_marker()
        if self._has_gap():
            try:
                if self._give_way_to(self._read(), sign):
                    return True
            except StorageUnavailable:
                needs_claims = True
        # This is read last, because the other thread may have overwritten the sign just now.
        needs_claims |= self._has_overwritten_unread
        if needs_claims:
            return self._find_later_claim(sign) is not None
        # A successor signs only after its claim, and this node reads that up to 30 s later.
        return not self._has_given_way and self._has_new_later_claim(sign)

    def _read_and_overwrite(self, sign: SignOfLife, *, is_retry: bool = False) -> bool:
        """Return True once the sign is current, or False if this node has given way."""
        has_gap = self._has_gap()
        known = self._known
        self._known = None
        if not self._is_in_doubt():
            self._has_overwritten_unread = False
            self._has_given_way = False
        # A node that may have been replaced needs the response more than a punctual sign.
        needs_response = has_gap and self._node.is_sole()
        try:
            sealed = self._read() if needs_response else _call_within(READ_TIMEOUT_S, self._read)
        except (HeroctlError, TimeoutError) as error:
            self.is_readable = False
            if sign.final is not None and has_gap:
                raise
            if needs_response and isinstance(error, StorageUnavailable) and not is_retry:
                # The outage may end just now, so the first upload must not be the sign.
                with suppress(StorageDenied):
                    self._storage.put_bytes(WRITE_PROBE, b"")
                return self._read_and_overwrite(sign, is_retry=True)
            self._has_overwritten_unread |= has_gap
        else:
            self.is_readable = True
            if self._give_way_to(sealed, sign):
                return False
            self._known = sealed
            if known is not None and sealed != known and self._has_same_content(sealed, sign):
                return True  # Another member has renewed it.
        self._upload(sign)
        return True

    def _give_way_to(self, sealed: bytes | None, sign: SignOfLife) -> bool:
        """Give way if these bytes are the sign of a successor, and return whether the node did.

        An established node never does, because a restore test would then stop a healthy cluster.
        """
        if sealed is None or not (self._node.is_sole() and self._is_in_doubt()):
            return False
        try:
            timeline = open_sign(sealed, self._cluster, self._node.list_keys()).timeline
        except ArchiveError:  # The successor may have changed the key.
            timeline = self._find_later_claim(sign) or sign.timeline
        if not is_successor(timeline, sign.timeline):
            return False
        is_read_only = sign.final is not None or self._node.give_way(timeline)
        self._has_given_way = True
        return is_read_only

    def _has_same_content(self, sealed: bytes | None, sign: SignOfLife) -> bool:
        try:
            other = open_sign(sealed or b"", self._cluster, self._node.list_keys()[:1])
        except ArchiveError:
            return False
        return replace(other, time_ms=sign.time_ms) == sign

    def _describe_content(self, sign: SignOfLife) -> object:
        return replace(sign, time_ms=0), self._node.list_keys()[0].key_id

    def _has_gap(self) -> bool:
        """Return whether a successor may have seen this node silent. A start counts as a gap."""
        return self._read_clocks().measure_since(self._stored_at) > _GAP_S

    def _is_in_doubt(self) -> bool:
        is_recent = self._clock.monotonic_s() < self._steady_from_s
        return is_recent or self._has_gap() or self._node.has_final_marker()

    def _read_clocks(self) -> _Moment:
        return _Moment(self._clock.monotonic_s(), self._clock.time_ms() / 1000)

    def _record_failure(self, error: HeroctlError) -> None:
        problem = error.message.removeprefix(f"{self.name}: ")
        failure = Hold(
            f"the sign of life cannot be stored at {self.name}: {problem}. A recovery may need "
            "an operator, and a copy of this cluster could take it for lost",
            f"make sure that {CLAIMS}{self._sign_name} can be overwritten",
        )
        if self.failure is None:
            log.warning("%s; %s", *failure)
            self.failing_since_s = self._attempted_at.monotonic_s
        self.is_locked = self.is_readable and isinstance(error, StorageDenied)
        self.failure = failure

    # -- Requests

    @cached_property
    def _storage(self) -> BackupStorage:
        return Watchdog.guard_each_request(open_claim_storage(self._config))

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
