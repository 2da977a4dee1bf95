"""Recover a lost cluster on several machines at once, and count those that confirm themselves."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from random import Random
from typing import Final

from heroctl_core.backup.inventory.catalog import Catalog
from heroctl_core.errors import RecoveryError
from heroctl_core.recovery.applying.confirmation import ClaimDestination, ConfirmationAttempt
from heroctl_core.recovery.applying.former_generations import (
    read_seen_revisions,
    write_seen_revisions,
)
from heroctl_core.recovery.planning.confirmation_rules import RestoredTimeline
from heroctl_core.recovery.planning.revisions import choose_unused_revision
from heroctl_core.recovery.source.stored_ends import read_stored_ends

from ..in_memory.memory_storage import MemoryStorage
from .backup_history import HOUR_MS, MINUTE_MS, BackupHistory
from .backup_writer import CLUSTER, BackupWriter
from .invariants import Violation
from .outages import Outage

# What else runs during a recovery. "race" is a second one that takes the same steps.
_RIVALS: Final = ("none", "none", "race", "race", "race", "0.6.0", "just confirmed", "not lost")


class RecoveryRace:
    """Two disasters in a row. After each, one or two machines run `recover`."""

    def __init__(self, history: BackupHistory, random: Random) -> None:
        self._history = history
        self._site = history.site
        self._random = random
        self._claims = [MemoryStorage(bucket.location.name) for bucket in self._site.buckets]
        self._confirmed: list[BackupWriter] = []

    def run(self) -> None:
        """Raise Violation if two clusters serve, or if a single recovery cannot confirm."""
        survivor: BackupWriter | None = self._history.production
        for _ in range(2):
            survivor = survivor and self._recover_from_disaster(survivor)

    def _recover_from_disaster(self, lost: BackupWriter) -> BackupWriter | None:
        self._site.now_ms += 10 * MINUTE_MS
        self._confirmed = []
        rival = self._random.choice(_RIVALS)
        if rival == "not lost" and "reverted disk" in self._history.doubts:
            rival = "none"  # Its next backup would lie below what the restore has already seen.
        if rival == "just confirmed":
            list(self._confirm(*self._restore(lost), is_cut_off=False))
        recoveries = [self._restore(lost) for _ in range(2 if rival in ("race", "0.6.0") else 1)]
        for earlier in self._confirmed:  # Its next upload was made before this restore.
            earlier.save(self._site.buckets)
        self._site.now_ms += MINUTE_MS
        if rival == "not lost":
            self._serve(lost)
        elif rival == "0.6.0":  # It makes no claim, and its clock may be slow.
            unclaimed, _ = recoveries.pop()
            unclaimed.skew_ms -= self._random.choice((0, HOUR_MS))
            self._serve(unclaimed)
        attempts = [self._confirm(*each, is_cut_off=rival == "race") for each in recoveries]
        while attempts:
            if next(attempt := self._random.choice(attempts), None) is None:
                attempts.remove(attempt)
        context = f"with the rival {rival!r} after {', '.join(self._history.log)}"
        if len(self._confirmed) > 1:
            raise Violation(f"two clusters: {context}")
        if rival == "none" and not self._confirmed:
            raise Violation(f"needless refusal: the only recovery did not confirm {context}")
        self._history.events["recovery races" if rival != "none" else "lone recoveries"] += 1
        self._history.log.append(f"recover ({rival})")
        return self._confirmed[0] if self._confirmed else None

    def _restore(self, lost: BackupWriter) -> tuple[BackupWriter, RestoredTimeline]:
        """Fill an empty directory with a state of `lost` or its predecessor. Start no node."""
        site = self._site
        source = self._random.choice((lost, self._history.production)).states[-1]
        catalog = Catalog([bucket.location for bucket in site.buckets], CLUSTER, site.keys)
        stored = read_stored_ends(catalog, is_continuous=True)
        assert stored is not None
        generation = 1 + max([source.lineage[-1][0], *(end.generation for end in stored.ends)])
        lineage = (*source.lineage, (generation, self._random.randbytes(8).hex()))
        cluster = BackupWriter(site, source.cluster_id, lineage, "current", lost.skew_ms)
        known = [(source.view.revision, source.wall_ms)]
        known += ((end.revision, end.time_ms) for end in stored.ends)
        revision = choose_unused_revision(cluster.clock_ms, known)
        cluster.load(source.view, revision, source.view.epoch + 1, source.view.time_ms)
        directory = Path(site.directory, lineage[-1][1])
        directory.mkdir()
        write_seen_revisions(directory, stored)
        restored_ms = cluster.clock_ms + 1000  # The product rounds this time up.
        facts = source.cluster_id, lineage, restored_ms, read_seen_revisions(directory)
        return cluster, RestoredTimeline(CLUSTER, *facts)

    def _confirm(
        self, cluster: BackupWriter, own: RestoredTimeline, *, is_cut_off: bool
    ) -> Iterator[str]:
        """Take the steps of a started node. The other machine may act between any two of them."""
        outage = Outage()
        if is_cut_off and self._random.random() < 0.6:
            outage.kinds[self._random.choice(self._claims).name] = "down"
        destinations = [
            ClaimDestination(outage.apply(bucket.location), outage.wrap(claims))
            for bucket, claims in zip(self._site.buckets, self._claims, strict=True)
        ]
        attempt = ConfirmationAttempt(own, destinations, self._site.keys, is_attended=False)
        try:
            attempt.check()
            yield "checked"
            attempt.publish()
            yield "published"
            attempt.check()
        except RecoveryError:
            yield "refused"
            attempt.withdraw()
            return
        yield "confirmed"
        self._serve(cluster, outage)

    def _serve(self, cluster: BackupWriter, outage: Outage | None = None) -> None:
        self._confirmed.append(cluster)
        unreachable = outage.kinds if outage else ()
        cluster.save([each for each in self._site.buckets if each.location.name not in unreachable])
