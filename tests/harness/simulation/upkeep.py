"""Let a cluster and its copy look after their backups at shared destinations, through faults.

The copy has another name but the same id, as release 0.6.0 made it, and a shorter retention.

Once damage has been read, the status must promise no more than a restore delivers. No cluster may
delete another's objects. Self-repair must keep its limits, and end with everything restorable.
"""

from __future__ import annotations

import logging
from collections import Counter
from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from itertools import pairwise
from pathlib import Path
from random import Random
from typing import Final
from unittest.mock import patch

from heroctl_core.backup.inventory.catalog import Location
from heroctl_core.backup.inventory.findings import build_finding
from heroctl_core.backup.storage.base import BackupStorage
from heroctl_core.backup.storage.write_only import WRITE_PROBE
from heroctl_core.config.model import Backup, Continuous, Storage
from heroctl_core.errors import HeroctlError, StorageDenied
from heroctl_core.raft.interface import Generation
from heroctl_core.recovery.source.repository import BackupRepository
from heroctl_core.recovery.source.request import RecoveryRequest
from heroctl_core.services.backup_records.backup_records import SELF_REPAIR
from heroctl_core.services.backup_records.backup_store import change_damage, list_damage
from heroctl_core.state.backups import PAUSED

from ..clock import ManualClock
from ..in_memory.memory_node import KEY
from ..in_memory.memory_storage import MemoryStorage
from .backup_outages import Delivery, restore
from .invariants import Violation
from .outages import Outage, intercept_requests
from .upkeep_cluster import UpkeepCluster

_HOUR_S: Final = 3600
_DESTINATIONS: Final = ("near", "far")
_LINEAGE: Final = (Generation(1, "a" * 32), Generation(2, "b" * 32))
_EVENT_WEIGHTS: Final = {
    "write": 4,
    "wait_for_days": 2,
    "spoil_object": 5,
    "lose_new_changes": 1,
    "verify": 2,
    "report_intact_object": 1,
    "start_outage": 2,
    "delete_snapshot": 1,
    "toggle_pause": 1,
    "change_leader": 1,
}

_Copy = tuple[str, str]  # The destination and the name of an object.


class UpkeepModel:
    """One random sequence of writes, faults and background work. `run` raises Violation."""

    def __init__(self, random: Random, directory: Path, stats: Counter[str]) -> None:
        self._random = random
        self._directory = directory
        self._stats = stats
        self._clock = ManualClock()
        self._storages = {
            (name, prefix): MemoryStorage(name, self._clock)
            for name in _DESTINATIONS
            for prefix in ("", "changes")
        }
        self._outage = Outage()
        self._log: list[str] = []
        self._violations: list[str] = []
        self._owners: dict[str, str] = {}  # The cluster that first stored each object.
        self._stored: list[_Copy] = []
        self._intact: dict[_Copy, MemoryStorage] = {}
        self._spoiled = set[_Copy]()  # These were damaged, lost or reported at some time.
        self._deleted = set[_Copy]()
        self._is_damage_unknown = False
        self._last_write = 0
        self._cluster = self._create_cluster("shop", _LINEAGE[:1], days=2)
        self._copy: UpkeepCluster | None = None

    def run(self) -> None:
        """Run the events, and then check that a calm period makes everything restorable again."""
        with patch.object(logging.getLogger("heroctl.backup"), "disabled", True):
            self._run_events()
            self._recover_from_faults()
        self._stats["repair snapshots"] += len(self._list_repair_snapshot_times())

    def _run_events(self) -> None:
        self._cluster.start()
        self.write()
        if self._random.random() < 0.25:
            self._copy = self._create_cluster("staging", _LINEAGE, days=1)
            self._copy.replicator.machine.load([], revision=10_000, epoch=2, time_ms=0)
            self._copy.start()
        for event in self._random.choices(list(_EVENT_WEIGHTS), list(_EVENT_WEIGHTS.values()), k=6):
            self._log.append(event)
            getattr(self, event)()
            self._check()

    def write(self) -> None:
        for _ in range(2):
            for cluster in filter(None, (self._cluster, self._copy)):
                cluster.catalogue.jobs.put("web", {"at": self._clock.time_ms()})
            self._last_write = self._cluster.replicator.machine.revision
            self._run_tasks(70)

    def wait_for_days(self) -> None:
        for _ in range(2):
            self._clock.advance(self._random.choice((25, 50)) * _HOUR_S)
            self.write()

    def spoil_object(self) -> None:
        """Damage or lose one copy or all copies of an object, usually a recent one."""
        if not (names := self._list_intact_names()):
            return
        name = self._random.choice(names[-3:] if self._random.random() < 0.6 else names)
        is_lost = self._random.random() < 0.4
        count = self._random.randint(1, 2)
        self._spoil_copies(name, self._random.sample(_DESTINATIONS, count), is_lost=is_lost)
        if self._random.random() < 0.5:
            self.verify()

    def lose_new_changes(self) -> None:
        """Damage every copy of the newest object, twice within an hour."""
        for _ in range(2):
            self.write()
            for name in self._list_intact_names()[-1:]:
                self._spoil_copies(name, _DESTINATIONS, is_lost=False)
            self.verify()

    def _spoil_copies(self, name: str, destinations: Sequence[str], *, is_lost: bool) -> None:
        for destination in destinations:
            if (storage := self._intact.pop((destination, name), None)) is None:
                continue
            self._spoiled.add((destination, name))
            self._is_damage_unknown = True
            if is_lost:
                storage.delete(name)
            else:
                storage.damage(name, storage.read_start(name, 10**6)[:-40] + bytes(range(40)))

    def verify(self) -> None:
        self._cluster.verify()
        self._is_damage_unknown &= bool(self._outage.kinds or self._outage.objects)
        self._check()
        self._run_tasks(70)

    def report_intact_object(self) -> None:
        """Report a copy that a client has read wrongly, or that retention has deleted since."""
        if not (copies := [copy for copy in self._stored if self._owners[copy[1]] == "shop"]):
            return
        destination, name = copy = self._random.choice(copies)
        self._spoiled.add(copy)
        if self._random.random() < 0.5:
            self._outage.objects[copy] = StorageDenied
        finding = build_finding(name, self._clock.time_ms(), "verification")
        change_damage(self._cluster.backups, destination, lambda damage: damage.add([finding]))
        self._run_tasks(70)

    def start_outage(self) -> None:
        self._end_outage()
        self._outage.add_random_problem(
            self._random, _DESTINATIONS, self._list_intact_names() or [""]
        )
        # Only a restore has a watchdog. The timeout of the node's own requests ends in an error.
        self._outage.kinds |= {d: "down" for d, k in self._outage.kinds.items() if k == "hangs"}
        self._clock.advance(_HOUR_S)
        self.write()

    def delete_snapshot(self) -> None:
        """Delete a snapshot at one destination, as an operator does."""
        if older := self._cluster.backups.archives()[1:]:
            with suppress(HeroctlError):
                destination = self._random.choice(_DESTINATIONS)
                self._cluster.stored.delete(self._random.choice(older).name, destination)
            self._run_tasks(_HOUR_S)

    def toggle_pause(self) -> None:
        self._cluster.backups._change(PAUSED, lambda record: None if record else {"by": "restore"})

    def change_leader(self) -> None:
        self._cluster.start()
        self._check()
        self._run_tasks(70)

    def _recover_from_faults(self) -> None:
        self._log.append("calm")
        self._end_outage()
        self._cluster.backups._change(PAUSED, lambda _: None)
        if self._random.random() < 0.5:
            self._cluster.verify()
        for seconds in (25 * _HOUR_S, 70, 70) if self._is_damage_unknown else (_HOUR_S, 70, 70):
            self._run_tasks(seconds)
        self._run_tasks(_HOUR_S)
        self._run_tasks(70)
        self._is_damage_unknown = False
        self._check()
        for destination, promised in self._cluster.read_protection().safety.revisions.items():
            if promised < self._last_write:
                self._fail(f"no repair: {destination} has {promised} of {self._last_write}")

    def _check(self) -> None:
        cluster = self._cluster
        times = self._list_repair_snapshot_times()
        if any(later - earlier < _HOUR_S * 1000 for earlier, later in pairwise(times)):
            self._violations.append("too many snapshots: self-repair took two within an hour")
        for destination, damage in list_damage(cluster.backups).items():
            for name in (finding.name for finding in damage.findings if finding.name):
                if (destination, name) in self._intact.keys() - self._spoiled:
                    self._violations.append(f"false finding: {name} is intact at {destination}")
        if self._violations:
            self._fail(self._violations[0])
        if not self._is_damage_unknown:  # No status can know what nothing has read yet.
            self._check_promise()

    def _check_promise(self) -> None:
        """Restore from one destination, and compare the result with what the status promises."""
        safety = self._cluster.read_protection().safety
        destination = self._random.choice(_DESTINATIONS)
        locations = [
            Location(self._storages[name, ""], self._storages[name, "changes"])
            for name in _DESTINATIONS
        ]
        repository = BackupRepository(locations, "shop", [KEY], spool_dir=self._directory)
        promises = {destination: safety.revisions[destination]}
        if safety.recovery_point.seconds == 0 and promises[destination] < self._last_write:
            promises["all"] = self._last_write
        for source, promised in promises.items():
            result = restore(repository, RecoveryRequest(destination=source, allow_older=True))
            delivered = result.state[1] if isinstance(result, Delivery) else 0
            if delivered > self._cluster.replicator.machine.revision:
                self._fail(f"wrong state: {source} gives the state of the copy")
            if delivered < promised:
                self._fail(f"broken promise: {source} gives {result}, not revision {promised}")
        self._stats["kept promises"] += 1

    def _observe_request(
        self, cluster: str, service: str, storage: MemoryStorage, operation: str, name: str
    ) -> None:
        copy = storage.name, name
        if not operation.startswith(("put", "delete")):
            return
        is_probe = (operation, name) == ("put_bytes", WRITE_PROBE)  # All clusters share this name.
        if self._owners.setdefault(name, cluster) != cluster and not is_probe:
            self._violations.append(f"foreign object: {cluster} did {operation} {name}")
        if service == "repair" and cluster == "shop":
            self._stats["repairs"] += 1
            if self._cluster.replicator.machine.is_paused:
                self._violations.append(f"repair while paused: {operation} {name}")
            if copy in self._deleted:
                self._violations.append(f"undone deletion: {name} at {storage.name}")
            if copy in self._intact:
                self._violations.append(f"needless repair: {operation} {name} at {storage.name}")
        if operation == "delete":
            self._intact.pop(copy, None)
            self._deleted.add(copy)
        else:
            self._intact[copy] = storage
            self._stored.append(copy)

    def _create_cluster(
        self, name: str, lineage: tuple[Generation, ...], days: int
    ) -> UpkeepCluster:
        def open_storage(service: str, destination: str, prefix: str) -> BackupStorage:
            storage = self._storages[destination, prefix]
            observe = partial(self._observe_request, name, service, storage)
            return self._outage.wrap(intercept_requests(storage, observe), prefix)

        def open_locations(service: str) -> Sequence[Location]:
            return [
                Location(open_storage(service, each, ""), open_storage(service, each, "changes"))
                for each in _DESTINATIONS
            ]

        block = Backup(
            storage=tuple(Storage("s3", each, bucket=each) for each in _DESTINATIONS),
            retention_days=days,
            keep_at_least=1,
            continuous=Continuous(keep_days=days),
        )
        directory = self._directory / name
        return UpkeepCluster(name, lineage, block, directory, self._clock, open_locations)

    def _run_tasks(self, seconds: float) -> None:
        self._clock.advance(seconds)
        for cluster in filter(None, (self._cluster, self._copy)):
            cluster.run_tasks()

    def _end_outage(self) -> None:
        self._outage.kinds.clear()
        self._outage.objects.clear()

    def _list_intact_names(self) -> list[str]:
        """Return the names of production's objects that have an intact copy, oldest first."""
        intact = {name for _, name in self._intact}
        return [name for name, owner in self._owners.items() if owner == "shop" and name in intact]

    def _list_repair_snapshot_times(self) -> list[int]:
        runs = self._cluster.backups.runs()
        return sorted(run.started_ms for run in runs if run.by == SELF_REPAIR)

    def _fail(self, violation: str) -> None:
        raise Violation(f"{violation} after {', '.join(self._log)}")
