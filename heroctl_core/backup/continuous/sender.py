"""One destination of continuous backup: gets the pieces of the spool, one after the other."""

from __future__ import annotations

import logging
import threading
from contextlib import suppress
from dataclasses import replace
from typing import Final

from ...base.clock import Clock
from ...catalogue.backup_records import Sent
from ...catalogue.backups import Backups
from ...errors import HeroctlError, ObjectMissing, StorageDenied
from ...raft.interface import Replicator
from ..scheduler import may_lead
from ..storage.base import Storage
from .inspection import EVERY_S, Inspection
from .progress import Spooled, next_piece, with_piece
from .spool import Spool

_RETRY_S: Final = (1.0, 60.0)  # the first wait, doubled with each failure, and the longest
_CHECK_EVERY_S: Final = 60.0  # providers charge for each request

log: Final = logging.getLogger("heroctl.backup")


class Sender:
    """Sends while this node may lead. One thread calls `send_due`."""

    def __init__(
        self,
        replicator: Replicator,
        backups: Backups,
        storage: Storage,
        spool: Spool,
        clock: Clock,
    ) -> None:
        """`storage` is the place for changes at a destination."""
        self._replicator = replicator
        self._storage = storage
        self._spool = spool
        self._clock = clock
        self._lock = threading.Lock()
        self._sent: Sent | None = None
        self._ahead: set[str] = set()  # pieces that were stored before their turn
        self._newest = ""  # the piece that was stored last
        self._to_check = ""  # the segment that the next check asks for
        self._next_check_s = 0.0  # a time of the monotonic clock
        self._denial = ""  # why the last check was denied, so that it is logged once
        self._inspection = Inspection(storage, replicator, backups, clock)
        self._failure: str | None = None  # of the last try
        self._failures = 0
        self._retry_s = 0.0  # a time of the monotonic clock

    @property
    def name(self) -> str:
        """Of the destination."""
        return self._storage.name

    @property
    def answers(self) -> bool:
        """Whether the last try went well."""
        return self._failure is None

    @property
    def problem(self) -> str | None:
        """What somebody has to hear of: why the destination gets nothing, or what it has lost."""
        return self._failure or self._inspection.trouble

    @property
    def sent(self) -> Sent | None:
        """What the destination has; None before `go_on`."""
        return self._sent

    def go_on(self, sent: Sent | None) -> None:
        """From now on the destination is taken to have that. After None nothing more is sent."""
        with self._lock:
            self._sent = sent

    def send_due(self) -> float | None:
        """Sends what there is, and looks at what is there. After how many seconds it is to be
        called again, unless there is a new piece before that; None: not before that."""
        is_first = True
        while (before := self._sent) is not None:
            piece = next_piece(before, self._spool.pieces)
            if not may_lead(self._replicator):  # for a moment, perhaps
                return _RETRY_S[0] if piece else EVERY_S
            now_s = self._clock.monotonic_s()
            if now_s < self._retry_s:
                return self._retry_s - now_s
            try:
                if piece and is_first and self._is_emptied():
                    self._inspection.look_again()
                is_first = False
                after = self._inspection.whole_after(before.after, before.revision)
                if after != before.after:
                    self._advance(before, replace(before, after=after))
                    continue
                if piece and piece.name not in self._ahead and not self._store(piece):
                    continue
            except HeroctlError as error:
                self._failed(error)
                continue
            self._succeeded()
            if piece is None:
                return EVERY_S
            self._newest = piece.name
            self._ahead.discard(piece.name)
            self._advance(before, with_piece(before, piece))
        return None

    def _is_emptied(self) -> bool:
        """Return whether a stored segment is gone, using at most one request a minute.

        This asks for the segment that was the newest at the previous check. The newest one of now
        would miss a deletion that happened before its upload.
        """
        now_s, name = self._clock.monotonic_s(), self._to_check or self._newest
        if not name or now_s < self._next_check_s:
            return False
        is_missing = False
        try:
            self._storage.head(name)
        except ObjectMissing:
            is_missing, self._newest = True, ""
        except StorageDenied as error:  # This is expected with write-only credentials.
            if str(error).replace(name, "") != self._denial:
                self._denial = str(error).replace(name, "")
                log.info("stored changes cannot be checked: %s", error)
        self._to_check, self._next_check_s = self._newest, now_s + _CHECK_EVERY_S
        return is_missing

    def _store(self, piece: Spooled) -> bool:
        """False when this node does not have the bytes any more.

        A store that takes nothing twice refuses a piece whose first answer was lost, and who may
        only write cannot look. It is there when the newest one is taken, and it is refused again.
        """
        if (data := self._spool.read(piece)) is None:
            return False
        try:
            self._storage.put_bytes(piece.name, data)
        except StorageDenied:
            newest = self._spool.pieces[-1]
            if newest == piece or (later := self._spool.read(newest)) is None:
                raise
            self._storage.put_bytes(newest.name, later)
            self._ahead.add(newest.name)
            with suppress(StorageDenied):
                self._storage.put_bytes(piece.name, data)
        return True

    def _advance(self, before: Sent, now: Sent) -> None:
        with self._lock:
            if self._sent is before:  # else somebody began anew meanwhile
                self._sent = now

    def _failed(self, error: HeroctlError) -> None:
        told = str(error).removeprefix(f"{self.name}: ")
        if told != self._failure:  # not with each try of an outage
            log.warning("%s gets no changes: %s", self.name, told)
        first, longest = _RETRY_S
        self._retry_s = self._clock.monotonic_s() + min(first * 2**self._failures, longest)
        self._failures, self._failure = min(self._failures + 1, 16), told

    def _succeeded(self) -> None:
        if self._failure is not None:
            log.info("%s gets changes again", self.name)
        self._failures, self._failure = 0, None
