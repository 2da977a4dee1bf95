"""Draw a random history of one production cluster, its recoveries and its rivals.

The model leaves out what the stored objects cannot decide:

- A rehearsal before production has stored another change, or, if the rehearsal recorded nothing,
  one over five minutes later. In that window, only the running cluster is asked.
- Wrong clocks together with a write-only key or release 0.5.0, which record no `replaces` entries.
- An unreadable object after an unrecorded disk revert, or when a time is requested and clocks are
  wrong.
- A time or a revision during an outage, if two clusters share a name.
- A reverted disk before its next snapshot.
- Loss of the segment that reveals a conflict, of the objects that reveal a reverted disk or a
  forced bootstrap, or of a snapshot when two clusters share a name.
- A time before production's first state when another cluster or timeline also wrote to the
  destination.

With wrong clocks, `--at` is judged by audit log time only. If that time occurred twice, either
state passes.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from pathlib import Path
from random import Random
from typing import Final

from heroctl_core.crypto.keys import BackupKey
from heroctl_core.recovery.planning.revisions import choose_unused_revision
from heroctl_core.services.backup_records.declarations import ORIGIN

from ..in_memory.bucket import Bucket
from .backup_writer import (
    DAY_MS,
    BackupEnvironment,
    BackupWriter,
    Release,
    StoredObject,
    TrueState,
)

MINUTE_MS: Final = 60_000
HOUR_MS: Final = 60 * MINUTE_MS
_SKEWS_MS: Final = (0, 0, -400 * DAY_MS, -2 * HOUR_MS, 2 * HOUR_MS, 400 * DAY_MS)
_RELEASES: Final[Sequence[Release]] = ("current", "current", "write-only", "0.5.0")
_EVENT_WEIGHTS: Final = {
    "write": 6,
    "snapshot": 1,
    "restore_offline": 3,
    "restore_online": 2,
    "force_bootstrap": 1,
    "rehearse": 2,
    "reinstall": 1,
    "write_to_rival": 1,
    "revert_disk": 1,
    "change_key": 1,
    "lose_object": 3,
    "step_clock": 1,
}


class BackupHistory:
    """The true history. `advance` calls one of the event methods.

    Attributes:
        production: The cluster that serves clients now.
        truth: Every state that production had, in order. Rivals' states are not among them.
        doubts: Why a refusal may be correct for a state that is stored.
    """

    def __init__(self, random: Random, directory: Path) -> None:
        self.random = random
        self.site = BackupEnvironment(
            directory, [Bucket(directory, "near"), Bucket(directory, "far")]
        )
        self.has_wrong_clocks = random.random() < 0.3
        self.doubts = set[str]()
        self.had_rival = False
        self.events = Counter[str]()
        self.log: list[str] = []
        self.production = self._create_cluster()
        self._productions = [self.production]
        self._rivals: list[BackupWriter] = []
        self._evidence: list[StoredObject] = []
        self.production.save(self.site.buckets)

    @property
    def truth(self) -> list[TrueState]:
        return [state for cluster in self._productions for state in cluster.states]

    def advance(self) -> None:
        """Let one random event happen."""
        [event] = self.random.choices(list(_EVENT_WEIGHTS), list(_EVENT_WEIGHTS.values()))
        self._wait()
        getattr(self, event)()
        self.events[event] += 1
        self.log.append(event)

    def write(self) -> None:
        for _ in range(self.random.randint(1, 3)):
            for _ in range(self.random.randint(1, 2)):
                self._wait()
                self.production.write()
            if self.random.random() < 0.85:
                self.production.flush(self._draw_buckets())

    def snapshot(self) -> None:
        self.production.save(self._draw_buckets())

    def restore_offline(self) -> None:
        """Lose the cluster, and restore its latest or an earlier state into empty directories."""
        self.site.now_ms += 10 * MINUTE_MS
        self._promote(self._restore(self._draw_source()))
        if self.production.release == "current":
            self.doubts.discard("conflict")

    def force_bootstrap(self) -> None:
        """Continue from one node, while the old partition stores changes for another 40 s."""
        old = self.production
        self.site.now_ms += 10 * MINUTE_MS
        self._promote(self._restore(old.states[-1], is_forced=True))
        self._evidence.append(self.site.objects[-1])
        self.site.now_ms += 40_000
        # A write that a slow clock dates before the takeover is a right answer for that time.
        if old.write().view.time_ms > self.production.machine.time_ms:
            old.flush(self.site.buckets)
        old.states.pop()
        self.site.now_ms += 1000
        self.had_rival = True
        if self.has_wrong_clocks:
            self.doubts.add("unrecorded takeover")

    def restore_online(self) -> None:
        self._restore_into(self.production, self._draw_source())

    def rehearse(self) -> None:
        """Restore a copy that writes to the same destinations, without `--rehearsal`."""
        self.site.now_ms += 10 * MINUTE_MS
        rival = self._restore(self._draw_source())
        self._rivals.append(rival)
        self._contest(rival)

    def write_to_rival(self) -> None:
        if self._rivals:
            self._contest(self.random.choice(self._rivals))

    def reinstall(self) -> None:
        """Start an empty cluster of the same name. It is a rival, or takes over by a restore."""
        if "lost snapshot" in self.doubts:
            return
        cluster = self._create_cluster()
        cluster.save(self.site.buckets)
        self.had_rival = True
        self.doubts.add("other cluster")
        if cluster.release != "current" or self.random.random() < 0.3:
            return
        self._wait()
        source = self._draw_source()
        cluster.records[ORIGIN.name] = {"epoch": 2, "source": source.cluster_id}
        self._restore_into(cluster, source)
        self._productions.append(cluster)
        self.production = cluster

    def revert_disk(self) -> None:
        """Go back to a disk image. A key that may list stores nothing until `--accept-older`."""
        cluster = self.production
        if cluster.release == "0.5.0":
            return
        image = cluster.states[-1]
        cluster.flush(self.site.buckets)
        for _ in range(3):
            self._wait()
            cluster.write()
        cluster.save(self.site.buckets)
        cluster.flush(self.site.buckets)
        self._evidence += self.site.objects[-2:]
        self._wait()
        cluster.revert(image)
        if cluster.release == "write-only":
            cluster.save(self.site.buckets)
            self._evidence.append(self.site.objects[-1])
            self.doubts.add("reverted disk")
            if self.random.random() < 0.5:
                return
            self._wait()
        self._accept_older()

    def change_key(self) -> None:
        self.site.keys.append(BackupKey(bytes([len(self.site.keys)]) * 32))
        self.snapshot()

    def lose_object(self) -> None:
        """Delete or damage one copy or all copies, or delete them in a versioned bucket."""
        objects = [
            each
            for each in self.site.objects
            if each.copies and not each.is_hidden and each not in self._evidence
        ]
        if "other cluster" in self.doubts:
            objects = [each for each in objects if not each.is_snapshot]
        if not objects:
            return
        lost = self.random.choice(objects)
        how = self.random.choice(["delete", "delete one", "damage", "hide"])
        if how == "hide" and not lost.is_snapshot:
            for storage in lost.copies:
                storage.hide(lost.name)
            lost.is_hidden = True
            return
        for storage in lost.copies[:1] if how == "delete one" else lost.copies[:]:
            if how == "damage":
                storage.damage(lost.name, storage.read_start(lost.name, 10**6)[:-40] + bytes(40))
            else:
                storage.delete(lost.name)
            lost.copies.remove(storage)
        if not lost.copies:
            self.doubts.add("lost snapshot" if lost.is_snapshot else "lost segment")

    def step_clock(self) -> None:
        self.production.skew_ms = self._draw_skew()
        self.write()

    def rehearse_while_idle(self) -> None:
        """Rehearse without a later write. Only the running cluster can then decide."""
        self.production.flush(self.site.buckets)
        self.site.now_ms += 10 * MINUTE_MS
        self._restore(self.truth[-1])
        self.had_rival = True
        self.doubts.add("conflict")
        self.log.append("rehearse_while_idle")

    def recover_from_conflict(self) -> TrueState:
        """Lose production during a conflict and recover it. Return a state from that period."""
        self.site.now_ms += 10 * MINUTE_MS
        self._restore(self.truth[-1])
        for _ in range(2):
            self.site.now_ms += HOUR_MS
            self.production.write()
        self.production.flush(self.site.buckets)
        self.site.now_ms += 10 * MINUTE_MS
        contested, last = self.truth[-2:]
        self._promote(self._restore(last, release="current"))
        self.had_rival = True
        self.log.append("recover_from_conflict")
        return contested

    def prune(self) -> None:
        """Store a snapshot an hour later, and delete production's earlier ones."""
        self.site.now_ms += HOUR_MS
        expired = self._list_own_snapshots()
        self._accept_older()
        self._delete(expired)
        self.log.append("prune")

    def lose_own_snapshots(self) -> None:
        """Rehearse, and then lose every snapshot of production's timeline."""
        self.site.now_ms += 10 * MINUTE_MS
        self._restore(self.truth[-1])
        self.site.now_ms += 10 * MINUTE_MS
        self.production.write()
        self.production.flush(self.site.buckets)
        self._delete(self._list_own_snapshots())
        self.had_rival = True
        self.doubts.add("conflict")
        self.log.append("lose_own_snapshots")

    def _delete(self, snapshots: Sequence[StoredObject]) -> None:
        for each in snapshots:
            while each.copies:
                each.copies.pop().delete(each.name)
        self.doubts.add("lost snapshot")

    def _list_own_snapshots(self) -> list[StoredObject]:
        own = (each for each in self.site.objects if each.states[0] in self.production.states)
        return [each for each in own if each.is_snapshot and each.copies]

    def _contest(self, rival: BackupWriter) -> None:
        """Let a rival and then production store a change, and perhaps end the conflict."""
        snapshots = self._list_own_snapshots()
        if not snapshots:
            self.production.save(self.site.buckets)
        self._wait()
        rival.write()
        rival.flush(self.site.buckets)
        # Only a recorded rehearsal conflicts with a write within the takeover grace period.
        is_recorded = rival.release == "current" and snapshots
        self.site.now_ms += 1000 if is_recorded else 10 * MINUTE_MS
        self.production.write()
        self.production.flush(self.site.buckets)
        self._evidence.append(self.site.objects[-1])
        self.had_rival = True
        self.doubts.add("conflict")
        if self.production.release != "0.5.0" and self.random.random() < 0.6:
            self._wait()
            self._accept_older()

    def _accept_older(self) -> None:
        self.production.save(self.site.buckets, accepts_older=True)
        self._evidence.append(self.site.objects[-1])
        if self.production.release == "current":
            self.doubts.discard("conflict")

    def _promote(self, cluster: BackupWriter) -> None:
        if cluster.lineage[-1][0] <= self.production.lineage[-1][0]:
            self.doubts.add("unrecorded takeover")
        if any(each.view.revision >= cluster.machine.revision for each in self.truth):
            self.doubts.add("revisions went back")
        self._productions.append(cluster)
        self.production = cluster

    def _create_cluster(self) -> BackupWriter:
        cluster_id = self.random.randbytes(16).hex()
        lineage = ((1, self._draw_id()),)
        return BackupWriter(self.site, cluster_id, lineage, self._draw_release(), self._draw_skew())

    def _restore(
        self, source: TrueState, *, is_forced: bool = False, release: Release | None = None
    ) -> BackupWriter:
        """Start a new generation from `source`, as recovery/planning/plan.py does."""
        release = release or self._draw_release()
        view = source.view
        ends = [source, *(self.site.list_ends() if release == "current" else ())]
        generation = 1 + max(each.lineage[-1][0] for each in ends)
        lineage = (*source.lineage, (generation, self._draw_id()))
        cluster = BackupWriter(self.site, source.cluster_id, lineage, release, self._draw_skew())
        now_ms = cluster.clock_ms
        revision = choose_unused_revision(
            now_ms, [(each.view.revision, each.wall_ms) for each in ends]
        )
        if release == "0.5.0":
            revision = view.revision + 100 * (now_ms - source.wall_ms)
        real_ms = max(now_ms, source.wall_ms)
        time_ms = real_ms if view.time_ms > real_ms + HOUR_MS else view.time_ms
        cluster.load(view, revision, view.epoch + 1, time_ms)
        cluster.records[ORIGIN.name] = {"epoch": view.epoch + 1, "forced": is_forced}
        cluster.save(self.site.buckets)
        return cluster

    def _restore_into(self, cluster: BackupWriter, source: TrueState) -> None:
        machine = cluster.machine
        revision = max(machine.revision, source.view.revision) + 1
        if source.timeline != cluster.timeline:
            ends = [source, *(self.site.list_ends() if cluster.release == "current" else ())]
            known = [(each.view.revision, each.wall_ms) for each in ends]
            revision = choose_unused_revision(
                cluster.clock_ms, [*known, (revision, machine.time_ms)]
            )
        time_ms = max(machine.time_ms, source.view.time_ms)
        cluster.load(source.view, revision, machine.epoch + 1, time_ms)
        cluster.save(self.site.buckets)

    def _draw_source(self) -> TrueState:
        truth = self.truth
        return truth[-1] if self.random.random() < 0.6 else self.random.choice(truth)

    def _draw_buckets(self) -> Sequence[Bucket]:
        buckets = self.site.buckets
        return buckets if self.random.random() < 0.7 else [self.random.choice(buckets)]

    def _draw_release(self) -> Release:
        return "current" if self.has_wrong_clocks else self.random.choice(_RELEASES)

    def _draw_skew(self) -> int:
        return self.random.choice(_SKEWS_MS) if self.has_wrong_clocks else 0

    def _draw_id(self) -> str:
        return self.random.randbytes(8).hex()

    def _wait(self) -> None:
        self.site.now_ms += self.random.choice((2000, 30_000, 20 * MINUTE_MS, DAY_MS))
