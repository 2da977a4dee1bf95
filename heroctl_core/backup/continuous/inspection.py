"""Looks at what a destination has, before the leader's first piece and every hour.

A listing of the pieces tells whether changes are missing there that were sent, and whether somebody
else sends in their place. Two clusters of one id, generation and restore come from one data folder:
a machine was cloned, or a disk was set back to an old image. Each may be healthy, but only one of
them is the one to keep."""

from __future__ import annotations

import logging
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Final

from ...base.clock import Clock, rfc3339
from ...catalogue.backups import TROUBLE, Backups
from ...errors import RecoveryError, StorageDenied
from ...raft.interface import RaftStatus, Replicator
from ..names import PieceName, names_up_to, parse_piece_name
from ..scheduling import past_of
from ..storage.base import Listed, Storage
from .progress import newest_at

EVERY_S: Final = 3600.0
_BARRIER_S: Final = 5.0
_HINT: Final = (
    "stop the copy, or restore that state: heroctl snapshot restore --latest; to keep the present "
    "one: heroctl backup run --accept-older"
)

log: Final = logging.getLogger("heroctl.backup")
SKEW_MS: Final = 900_000  # a store whose clock differs by more refuses what is signed by ours


class Inspection:
    """Of one destination. One thread calls `whole_after`; `trouble` is for any.

    What is wrong is a record: every node tells of it, and the next leader goes by it. The own
    revision would pass that of another history within minutes.
    """

    def __init__(
        self, storage: Storage, replicator: Replicator, backups: Backups, clock: Clock
    ) -> None:
        """`storage` is the place for changes."""
        self._storage = storage
        self._replicator = replicator
        self._backups = backups
        self._clock = clock
        self._record = TROUBLE + storage.name
        self._seen: object = None  # in which term it looked
        self._next_s = 0.0  # a time of the monotonic clock

    @property
    def trouble(self) -> str | None:
        """What is wrong with the changes there, as the last look found it."""
        found = self._backups.record(self._record)
        return None if found is None else str(found["text"])

    def whole_after(self, after: int, revision: int) -> int:
        """The revision above which the destination has all changes up to `revision`, of which those
        above `after` were sent; `after` unless some are lost.

        RecoveryError while it has changes that this cluster does not have, until somebody accepts
        that they are lost or restores them. Errors as of a listing; who may not list sees nothing.
        """
        self._refuse_strange()
        status, now_s = self._replicator.status(), self._clock.monotonic_s()
        seen = status.term, status.lineage[-1]
        if seen != self._seen or now_s >= self._next_s:
            after = self._look(status, after, revision)
            self._refuse_strange()
            self._seen, self._next_s = seen, now_s + EVERY_S
        return after

    def look_again(self) -> None:
        """The next `whole_after` looks, whenever it last did."""
        self._next_s = 0.0

    def _refuse_strange(self) -> None:
        found = self._backups.record(self._record)
        if found is None or "stored_ms" not in found:
            return
        generation = self._replicator.status().lineage[-1].restore_id
        is_same = (found["restore_id"], found["epoch"]) == (
            generation,
            self._replicator.machine.epoch,
        )
        if is_same and not is_given_up(found["stored_ms"], self._accepted_ms()):
            raise RecoveryError(f"{self._storage.name}: {found['text']}", hint=_HINT)
        self._backups.change(self._record, lambda _: None)

    def _look(self, status: RaftStatus, after: int, revision: int) -> int:
        generation = status.lineage[-1].number, status.lineage[-1].restore_id
        snapshot = newest_at(self._storage.name, self._backups.archives(), generation[0])
        begins = max(after, snapshot.revision if snapshot else 0)  # nobody misses what is older
        try:
            listed = self._storage.list(names_up_to(status.cluster_id, begins))
            pieces = own_pieces(listed, status.cluster_id, generation)
        except StorageDenied:  # credentials that may only write
            return after
        # After the listing: then this node has all that any leader had when it sent these.
        self._replicator.read_barrier().result(_BARRIER_S)
        machine = self._replicator.machine
        strange = beyond(pieces, machine.revision, self._accepted_ms(), machine.epoch)
        whole, found = whole_after(pieces, begins, revision), dict[str, object]()
        if strange is not None:
            found = {
                "text": f"changes up to revision {strange.says.revision} are there, of "
                f"{rfc3339(strange.stored_ms)}, that this cluster does not have: it went back to "
                "an older state, or a copy of it runs elsewhere",
                "stored_ms": strange.stored_ms,
                "restore_id": generation[1],
                "epoch": machine.epoch,
            }
        elif whole > begins:
            found = {"text": f"changes up to revision {whole} were there, and some are gone"}
        if found:
            log.error("%s: %s", self._storage.name, found["text"])
        self._backups.change(self._record, lambda _: found or None)
        return whole if whole > begins else after

    def _accepted_ms(self) -> int:
        return past_of(self._backups.runs(), self._backups.archives()).accepted_ms


@dataclass(frozen=True, slots=True)
class Stored:
    """A piece of the cluster's own generation, and when the destination got it."""

    says: PieceName
    stored_ms: int


def own_pieces(
    listed: Iterable[Listed], cluster_id: str, generation: tuple[int, str]
) -> list[Stored]:
    """Those with the number and the restore id of `generation`."""
    named = ((parse_piece_name(each.name), each.modified_ms) for each in listed)
    return [
        Stored(says, stored_ms)
        for says, stored_ms in named
        if says is not None
        and says.cluster_id == cluster_id[:12]
        and (says.generation, says.restore_id) == generation
    ]


def whole_after(pieces: Iterable[Stored], after: int, revision: int) -> int:
    """The revision above which no change is missing there up to `revision`, which is as far as they
    were sent. `after` when that is true of all that were sent, which begin there."""
    for says in sorted((each.says for each in pieces), key=lambda says: -says.revision):
        if says.revision < revision:
            break
        revision = min(revision, says.after)
    return max(revision, after)


def beyond(pieces: Iterable[Stored], revision: int, accepted_ms: int, epoch: int) -> Stored | None:
    """The newest state there that a cluster at `revision` cannot have sent; None: there is none.

    States of an `epoch` before the last restore into the cluster were given up with that, and what
    is_given_up() says, too.
    """
    strange = (
        each
        for each in pieces
        if each.says.revision > revision
        and each.says.epoch >= epoch
        and not is_given_up(each.stored_ms, accepted_ms)
    )
    return max(strange, key=lambda each: each.says.revision, default=None)


def is_given_up(stored_ms: int, accepted_ms: int) -> bool:
    """Whether somebody has accepted an older state since a destination got something."""
    return stored_ms <= accepted_ms + SKEW_MS
