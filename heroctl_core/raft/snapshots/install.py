"""Transfer a Raft snapshot to a follower that needs entries from before the log's start.

pysyncobj's own transfer has no id, offset or checksum (row 5 of docs/internals/pysyncobj.md), so
HeroCtl uses its own frames: `inst` carries a chunk and the snapshot's full identity, and `insta`
acknowledges the bytes received. The receiver verifies and decodes the snapshot in the background
before it replaces the log, and responds to the leader only once that is durable. It never responds
after a failure.

The follower keeps its old state until the new one is verified, and the two share the memory of
their equal rows. The leader verifies the file's checksum while it sends it. If the file is corrupt,
truncated or unreadable, the leader writes a new snapshot from memory and sends that.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final, NamedTuple, Protocol

from ... import limits
from ...base.clock import Clock
from ...base.deferred import dataclass
from ...errors import Damaged
from ..log.entries import Entry
from ..log.records import DumpRef
from ..log.unloading import ReadPostponed
from ..members.membership import Configuration
from ..network import frame_types

_WINDOW_CHUNKS: Final = 4
_RESEND_S: Final = 1.0
_BROKEN_TRANSFER_KEPT_S: Final = 60.0


class DumpSource(Protocol):
    """A Raft snapshot that is being sent. Opening or reading may raise Damaged or ReadPostponed."""

    size: int

    def read(self, offset: int, length: int) -> bytes: ...
    def close(self) -> None: ...


class DumpSink(Protocol):
    """A Raft snapshot that is being received."""

    def write(self, data: bytes) -> None: ...
    def abort(self) -> None: ...


class InstallableDump(NamedTuple):
    """A verified and decoded Raft snapshot: its configuration and its state machine."""

    ref: DumpRef
    configuration: Configuration
    machine: Any


class LoadFailed(NamedTuple):
    """The result for a received Raft snapshot that is unusable. Nothing was changed."""

    reason: str


class DumpStore(Protocol):
    """Storage for Raft snapshots. Slow work runs in the background; `poll_*` never blocks."""

    def start_write(
        self, index: int, term: int, configuration: Configuration, machine: Any
    ) -> None:
        """Start writing a Raft snapshot of the current state of `machine`."""

    def poll_written_dump(self) -> DumpRef | None:
        """Return the snapshot from `start_write` once it is durable and verified."""

    @property
    def is_writing(self) -> bool: ...

    @property
    def write_error(self) -> str | None:
        """The reason why the last snapshot write failed. Until one succeeds, the log grows."""

    def open_dump_for_sending(self, ref: DumpRef) -> DumpSource: ...
    def open_dump_for_receiving(self, ref: DumpRef, size: int) -> DumpSink: ...

    def start_load(self, ref: DumpRef, sink: DumpSink, machine: Any = None) -> None:
        """Start verifying and decoding a received snapshot, reusing the equal rows of `machine`."""

    def poll_loaded_dump(self) -> InstallableDump | LoadFailed | None: ...

    def delete_all_except(self, ref: DumpRef) -> None:
        """Delete all snapshots except `ref`."""

    def free_entries(self, entries: list[Entry]) -> None:
        """Free compacted log entries. The store takes ownership of the list."""

    def close(self) -> None:
        """Stop background work and discard its results."""


@dataclass(slots=True)
class _OutgoingTransfer:
    ref: DumpRef
    source: DumpSource
    sent: int = 0
    acknowledged: int = 0
    last_s: float = 0.0
    is_away: bool = False

    @property
    def is_complete(self) -> bool:
        return self.acknowledged == self.source.size


class DumpSender:
    """Sends the current Raft snapshot to the followers that need it."""

    def __init__(
        self, dumps: DumpStore, clock: Clock, send: Callable[[str, list[object]], None]
    ) -> None:
        self._dumps = dumps
        self._clock = clock
        self._send = send
        self._transfers: dict[str, _OutgoingTransfer] = {}

    def send_chunks(self, members: set[str], ref: DumpRef | None, term: int) -> str | None:
        """Send the next Raft snapshot chunks to each follower in `members`.

        Only a few unacknowledged chunks are in flight per follower. A transfer to a follower that
        is no longer in `members` is kept for a minute, so that the transfer can resume after a
        reconnect. A transfer that makes progress continues even if there is a newer snapshot, or a
        follower on a slow link would never get a complete one.

        Returns:
            The reason why the file of `ref` is damaged, or None if no damage was found.
        """
        if not members and not self._transfers:
            return None
        now = self._clock.monotonic_s()
        for absent_id in sorted(set(self._transfers) - members):
            interrupted = self._transfers[absent_id]
            interrupted.sent = interrupted.acknowledged
            interrupted.is_away = True
            if interrupted.is_complete or now - interrupted.last_s > _BROKEN_TRANSFER_KEPT_S:
                self._transfers.pop(absent_id).source.close()
        if ref is None:
            return None
        for member_id in sorted(members):
            try:
                transfer = self._prepare_transfer(member_id, ref, now)
                self._send_chunks_until_window_full(member_id, transfer, term)
            except ReadPostponed:
                continue  # The next heartbeat tries again.
            except Damaged as error:
                failed = self._transfers.pop(member_id, None)
                if failed is not None:
                    failed.source.close()
                if failed is None or failed.ref == ref:
                    return error.message
        return None

    def _prepare_transfer(self, member_id: str, ref: DumpRef, now: float) -> _OutgoingTransfer:
        """Return the transfer to a follower, after starting, resuming or rewinding it."""
        transfer = self._transfers.get(member_id)
        if transfer is None:
            return self._start_transfer(member_id, ref, now)
        if transfer.is_away:
            transfer.last_s = now
            transfer.is_away = False
        elif now - transfer.last_s > _RESEND_S:
            # Start over if the snapshot arrived but was unusable, or if it is outdated: a
            # follower that already has its entries ignores it, and the log now starts after it.
            if transfer.is_complete or transfer.ref != ref:
                self._transfers.pop(member_id).source.close()
                return self._start_transfer(member_id, ref, now)
            transfer.sent = transfer.acknowledged
            transfer.last_s = now
        return transfer

    def _start_transfer(self, member_id: str, ref: DumpRef, now: float) -> _OutgoingTransfer:
        transfer = _OutgoingTransfer(ref, self._dumps.open_dump_for_sending(ref), last_s=now)
        self._transfers[member_id] = transfer
        return transfer

    def _send_chunks_until_window_full(
        self, member_id: str, transfer: _OutgoingTransfer, term: int
    ) -> None:
        window_end = transfer.acknowledged + _WINDOW_CHUNKS * limits.DUMP_CHUNK_BYTES
        while transfer.sent < min(transfer.source.size, window_end):
            chunk = transfer.source.read(transfer.sent, limits.DUMP_CHUNK_BYTES)
            ref = transfer.ref
            identity = [ref.index, ref.term, ref.sha256, ref.name, transfer.source.size]
            self._send(
                member_id, [frame_types.SNAPSHOT_CHUNK, term, identity, transfer.sent, chunk]
            )
            transfer.sent += len(chunk)

    def handle_ack(self, member_id: str, sha256: str, offset: int) -> None:
        """Record that a follower has received the snapshot up to `offset`."""
        transfer = self._transfers.get(member_id)
        if transfer and transfer.ref.sha256 == sha256 and 0 <= offset <= transfer.source.size:
            if offset > transfer.sent or offset < transfer.acknowledged:
                transfer.sent = offset  # The follower has more or less than expected; resume there.
            transfer.acknowledged = offset
            transfer.last_s = self._clock.monotonic_s()

    def postpone_resend(self, member_id: str) -> None:
        """Keep waiting for a chunk that is still arriving; a resend would only clog the link."""
        if transfer := self._transfers.get(member_id):
            transfer.last_s = self._clock.monotonic_s()

    def stop(self) -> None:
        for transfer in self._transfers.values():
            transfer.source.close()
        self._transfers.clear()


class DumpReceiver:
    """Receives one Raft snapshot at a time from the leader."""

    def __init__(self, dumps: DumpStore) -> None:
        self._dumps = dumps
        self._ref: DumpRef | None = None
        self._sink: DumpSink | None = None
        self._size = 0
        self._offset = 0
        self.loading_for: str | None = None  # The leader that is waiting for the response.

    def receive(
        self, sender: str, identity: list[Any], offset: int, data: bytes, machine: Any = None
    ) -> int:
        """Store one snapshot chunk and return the number of bytes received so far.

        `machine` is the state that the snapshot will replace.
        """
        index, term, sha256, name, size = identity
        ref = DumpRef(index, term, sha256, name)
        if self.loading_for is not None:
            return self._offset
        # The checksum is compared too: another leader's snapshot of this index has other bytes.
        # The size differs if the leader has rewritten a damaged file.
        if (ref, size) != (self._ref, self._size):
            if offset != 0:
                return 0
            self.abort_transfer()
            self._ref = ref
            self._size = size
            self._offset = 0
            self._sink = self._dumps.open_dump_for_receiving(ref, size)
        if offset == self._offset and self._sink is not None:
            if offset + len(data) > size:
                self.abort_transfer()
                raise ValueError("the Raft snapshot is longer than its declared size")
            self._sink.write(data)
            self._offset += len(data)
            if self._offset == size:
                self.loading_for = sender
                self._dumps.start_load(ref, self._sink, machine)
        return self._offset

    def reset(self) -> None:
        """Reset the receiver after the snapshot was installed or rejected."""
        self._ref = None
        self._sink = None
        self.loading_for = None
        self._offset = 0

    def abort_transfer(self) -> None:
        if self._sink is not None and self.loading_for is None:
            self._sink.abort()
            self._ref = None
            self._sink = None
            self._offset = 0
