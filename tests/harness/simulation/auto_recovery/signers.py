"""The real sign writer, for an imitated member."""

from __future__ import annotations

from pathlib import Path
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any, Final, cast

from heroctl_core.backup.storage.base import BackupStorage
from heroctl_core.config.model import Storage
from heroctl_core.crypto.keys import BackupKey
from heroctl_core.errors import StorageUnavailable
from heroctl_core.node.auto_recovery.sign_writer import SignWriter, describe_cluster
from heroctl_core.raft.interface import Member
from heroctl_core.recovery.automatic.sign_of_life import SignOfLife

from ..outages import intercept_requests
from .buckets import CLUSTER

if TYPE_CHECKING:
    from .machines import Process
    from .world import RecoveryWorld


class MemberSigner:
    """A member's sign writer, and the node, replicator and clock that the writer sees.

    It never counts as sole, because deploys.py runs the rules of a sole node on real ones.

    Attributes:
        stopped_s: For how long the monotonic clock has stood still.
    """

    machine: Final = SimpleNamespace(is_incomplete=False, is_rehearsal=False)

    def __init__(self, process: Process, world: RecoveryWorld) -> None:
        self._process = process
        self._world = world
        self.stopped_s = 0.0
        self.time_ms = world.time_ms
        self.clock_ms = world.time_ms
        names = [bucket.name for bucket in process.buckets]
        storages = tuple(Storage("local", name, path=Path(name)) for name in names)
        config = SimpleNamespace(
            cluster=SimpleNamespace(name=CLUSTER), backup=SimpleNamespace(storage=storages)
        )
        self._writer = SignWriter(cast("Any", self), lambda: cast("Any", config), self)

    def store_if_due(self) -> None:
        self._world.signer = self
        self._writer.store_if_due()

    def close(self) -> None:
        self._world.signer = self
        self._writer.stop()
        self._writer.close()

    def open_storage(self, name: str) -> BackupStorage:
        """Return a bucket's `claims/`, as this machine reaches it."""

        def send_request(operation: str, _name: str) -> None:
            if (name, operation) in self._process.machine.failing_requests:
                raise StorageUnavailable(f"{name}: connection reset")

        claims = self._world.buckets[name].location.claims
        assert claims is not None
        return intercept_requests(claims, send_request)

    # -- What the real writer calls

    def monotonic_s(self) -> float:
        return self._world.now_s - self.stopped_s

    def describe_cluster(self) -> SignOfLife | None:
        return describe_cluster(cast("Any", self))

    def list_keys(self) -> list[BackupKey]:
        return [self._process.cluster.key, *self._process.keys]

    def is_sole(self) -> bool:
        return False

    def describe_uploader(self) -> SignOfLife | None:
        return self.describe_cluster()

    def has_final_marker(self) -> bool:
        return False

    def read_founding_marker(self, _: Storage) -> None:
        return None

    def status(self) -> SimpleNamespace:
        process = self._process
        cluster = process.cluster
        voters = cluster.voters.items()
        return SimpleNamespace(
            member_id=process.disk.member_id,
            members=[Member(member_id, "", address, True, True) for address, member_id in voters],
            fencing="serving" if process.generations.confirmed else "unconfirmed",
            cluster_id=cluster.header.cluster_id,
            lineage=cluster.header.lineage,
        )
