"""Let a cluster back up to buckets at which any request may fail, before or after it takes effect.

A bucket may forbid overwrites, and the cluster's key may be write-only. Whatever fails:

- A restore delivers the revision that the status reports for each destination.
- A restore whose own requests fail refuses, or admits a loss, instead of giving an older state.
  Isolated transient errors do not stop it.
- Once the errors end, every destination gets every write without an operator or a further write.

A request may fail with any status or error code. One node runs the real S3 adapter above an
imitation of boto3's client, which has no multipart uploads or object versions.
"""

from __future__ import annotations

import logging
from collections import Counter
from hashlib import sha256
from pathlib import Path
from random import Random
from typing import Final, NoReturn
from unittest.mock import patch

from heroctl_core.config.model import Backup, Continuous, Storage
from heroctl_core.errors import HeroctlError
from heroctl_core.raft.interface import Generation
from heroctl_core.recovery.source.repository import BackupRepository
from heroctl_core.recovery.source.request import RecoveryRequest

from ..clock import ManualClock
from ..in_memory.memory_node import KEY
from .backup_outages import Delivery, restore
from .invariants import Violation
from .outages import simulate_waiting
from .s3 import (
    OVERWRITE_DENIALS,
    TRANSIENT_ERRORS,
    RequestFaults,
    SimulatedBucket,
    draw_error_response,
)
from .upkeep_cluster import UpkeepCluster

_CLUSTER: Final = "shop"
_HOUR_S: Final = 3600
_STEP_S: Final = 70  # This exceeds the longest delay before a segment is uploaded again.
_CALM_HOURS: Final = 4  # The longest delay before any other retry is one hour.
_EVENTS: Final = 6
_CHECK_RATE: Final = 0.4  # Restores take most of the time, and a gap lasts until the next snapshot.
_EVENT_WEIGHTS: Final = {
    "write": 5,
    "start_errors": 4,
    "start_outage": 2,
    "lose_responses": 2,
    "end_errors": 1,
    "change_leader": 1,
    "wait_for_hours": 2,
}


class RequestsModel:
    """One random sequence of writes and failing requests. `run` raises Violation."""

    def __init__(self, seed: int, directory: Path) -> None:
        self.stats = Counter[str]()
        self._random = random = Random(f"{seed} requests")
        self._directory = directory
        self._clock = ManualClock()
        self._log: list[str] = []
        self._last_write = 0
        self._buckets: list[SimulatedBucket] = []
        locations = []
        storages = []
        for name in ("near", "far")[: random.choice((1, 1, 2))]:
            denial = random.choice(OVERWRITE_DENIALS) if random.random() < 0.5 else None
            is_write_only = random.random() < 0.5
            bucket = SimulatedBucket(name, f"{seed} {name}", self._clock, denial)
            self._buckets.append(bucket)
            locations.append(bucket.open(is_write_only=is_write_only))
            storages.append(Storage("s3", name, bucket=name, write_only=is_write_only))
            self._log.append(f"{name} (write-only: {is_write_only}, overwrites: {denial})")
        block = Backup(
            storage=tuple(storages),
            retention_days=1,
            keep_at_least=1,
            continuous=Continuous(keep_days=1),
        )
        lineage = (Generation(1, "a" * 32),)
        self._cluster = UpkeepCluster(
            _CLUSTER, lineage, block, directory / _CLUSTER, self._clock, lambda _: locations
        )

    def digest(self) -> str:
        """Return a hash of the events and outcomes."""
        return sha256(repr((self._log, sorted(self.stats.items()))).encode()).hexdigest()

    def run(self) -> None:
        """Run the events, and then check that backups resume and survive a restore with errors."""
        with (
            simulate_waiting(),
            patch.object(logging.getLogger("heroctl.backup"), "disabled", True),
        ):
            self._cluster.start()
            if self._random.random() < 0.75:  # Otherwise even the first snapshot may fail.
                self.write()
            weights = list(_EVENT_WEIGHTS.values())
            for event in self._random.choices(list(_EVENT_WEIGHTS), weights, k=_EVENTS):
                self._log.append(event)
                getattr(self, event)()
                if self._random.random() < _CHECK_RATE:
                    self._check_promises()
            self._check_backups_resume()
            self._check_restores_with_errors()
        self.stats["failed requests"] += sum(each.failed_requests for each in self._buckets)
        self.stats["snapshots"] += len(self._cluster.backups.runs())

    def write(self) -> None:
        for _ in range(self._random.randint(1, 3)):
            self._cluster.catalogue.jobs.put("web", {"at": self._clock.time_ms()})
            self._last_write = self._cluster.replicator.machine.revision
            self._run_tasks(self._random.choice((11, _STEP_S)))

    def start_errors(self) -> None:
        self._set_faults(self._draw_faults())
        self.write()

    def start_outage(self) -> None:
        """Fail every request in the same way, as an expired key does, and then only some."""
        responses = [draw_error_response(self._random)]
        bucket = self._set_faults(RequestFaults(responses, rate=1))
        self.write()
        bucket.faults = RequestFaults(responses, rate=0.5)
        self.write()

    def lose_responses(self) -> None:
        """Fail uploads after they take effect, so that a write-once bucket denies their retries."""
        self._set_faults(RequestFaults(TRANSIENT_ERRORS, rate=0.4, late_rate=1, operations="put"))
        self.write()
        self.write()

    def end_errors(self) -> None:
        for bucket in self._buckets:
            bucket.faults = RequestFaults()
        self._run_tasks(_STEP_S)

    def change_leader(self) -> None:
        self._cluster.start()
        self._run_tasks(_STEP_S)

    def wait_for_hours(self) -> None:
        self._run_tasks(self._random.choice((1, 25)) * _HOUR_S)
        self.write()

    def _draw_faults(self) -> RequestFaults:
        random = self._random
        return RequestFaults(
            [draw_error_response(random) for _ in range(random.randint(1, 3))],
            rate=random.choice((0.1, 0.3, 0.6, 0.9)),
            late_rate=random.choice((0, 0.5, 1)),
            operations=random.choice(("", "", "", "put", "head", "get", "list")),
        )

    def _set_faults(self, faults: RequestFaults) -> SimulatedBucket:
        bucket = self._random.choice(self._buckets)
        bucket.faults = faults
        self._log.append(f"{bucket.name}: {faults}")
        return bucket

    def _check_promises(self) -> None:
        safety = self._cluster.read_protection().safety
        assert safety.lag is not None
        for bucket in self._buckets:
            promised = safety.revisions[bucket.name]
            if not safety.lag.seconds[bucket.name] and promised:
                promised = max(promised, self._last_write)
            if promised:
                result = self._restore(bucket, RequestFaults(), allow_older=True)
                if not _reaches(result, promised):
                    self._fail(f"broken promise: {bucket.name} gives {result}, not {promised}")
                self.stats["kept promises"] += 1

    def _check_backups_resume(self) -> None:
        self._log.append("calm")
        self.end_errors()
        for _ in range(_CALM_HOURS):
            if self._describe_delay() is None:
                break
            for seconds in (_HOUR_S, _STEP_S, _STEP_S):
                self._run_tasks(seconds)
        if (delay := self._describe_delay()) is not None:
            self._fail(f"no backup: {delay}")
        self._check_promises()

    def _describe_delay(self) -> str | None:
        summary = self._cluster.read_protection().safety.lag
        assert summary is not None
        for lag in summary.exposures:
            if lag.problem or lag.sent_revision < max(1, self._last_write):
                return f"{lag} does not reach {self._last_write}"
        return None

    def _check_restores_with_errors(self) -> None:
        bucket = self._random.choice(self._buckets)
        transient = RequestFaults(TRANSIENT_ERRORS, rate=0.3, spares_retries=True)
        result = self._restore(bucket, transient)
        if not _reaches(result, self._last_write):
            self._fail(f"needless refusal: {bucket.name} gives {result}")
        faults = self._draw_faults()
        result = self._restore(bucket, faults)
        if isinstance(result, HeroctlError):
            self.stats["refusals with errors"] += 1
        elif not (_reaches(result, self._last_write) or result.admits_loss):
            self._fail(f"wrong state: {bucket.name} gives {result} with {faults}")

    def _restore(
        self, bucket: SimulatedBucket, faults: RequestFaults, *, allow_older: bool = False
    ) -> Delivery | HeroctlError:
        """Restore the latest state with a key that may read."""
        repository = BackupRepository(
            [bucket.open()], _CLUSTER, [KEY], is_continuous=True, spool_dir=self._directory
        )
        with patch.object(bucket, "faults", faults):
            return restore(repository, RecoveryRequest(allow_older=allow_older))

    def _run_tasks(self, seconds: float) -> None:
        self._clock.advance(seconds)
        self._cluster.run_tasks()

    def _fail(self, violation: str) -> NoReturn:
        raise Violation(f"{violation} after {', '.join(self._log)}")


def _reaches(result: Delivery | HeroctlError, revision: int) -> bool:
    return isinstance(result, Delivery) and result.state[1] >= revision
