"""A node without disk: the real catalogue over the in-memory replicator, for tests of the edges.

It has all that server/ asks of a node, and saves real archives.
"""

from __future__ import annotations

import ssl
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from hashlib import sha256
from pathlib import Path
from typing import Any, Final

from heroctl_cli.cluster.local_cluster import find_free_ports
from heroctl_core.alerts.acknowledgements import Acknowledgements
from heroctl_core.alerts.alerts import Alerts
from heroctl_core.backup.catalog import Location
from heroctl_core.backup.continuous.flush import ContinuousBackup
from heroctl_core.backup.continuous.lag import LagSummary, compute_recovery_point
from heroctl_core.backup.destination_contents import DestinationTraits
from heroctl_core.backup.planned import Planned
from heroctl_core.backup.prune import Retention
from heroctl_core.backup.save import SnapshotSaver
from heroctl_core.backup.stored_archives import StoredBackups
from heroctl_core.base.clock import Clock, SystemClock
from heroctl_core.catalogue.access_control.authorization import OPERATOR, Actor
from heroctl_core.catalogue.accessors import CatalogueParts
from heroctl_core.catalogue.backup_records import LOCAL_PREFIX
from heroctl_core.catalogue.catalogue import Catalogue
from heroctl_core.catalogue.rotation import KeyringSource, Rotation
from heroctl_core.client.http_client import Client
from heroctl_core.config.model import Backup, Config, Limits, Node
from heroctl_core.config.retention_policy import Policy
from heroctl_core.crypto.keys import BackupKey
from heroctl_core.crypto.sealed import Keyring
from heroctl_core.errors import CommandRejected, RecoveryError, UsageError
from heroctl_core.node.doctor import Doctor
from heroctl_core.recovery.facts import RestoreOptions
from heroctl_core.recovery.repository import BackupRepository
from heroctl_core.recovery.restore_test_runner import Drills
from heroctl_core.recovery.restore_tests import RestoreTests
from heroctl_core.recovery.target import RestoreTestResult
from heroctl_core.server.http.api_server import ApiServer
from heroctl_core.server.status import Status
from heroctl_core.state.extensions import Extension
from heroctl_core.state.rows import KINDS

from .memory_storage import MemoryStorage
from .replicator import InMemoryReplicator

CLUSTER: Final = "memory"  # its name, and the node's
KEY: Final = BackupKey(bytes(range(32)), source="memory")  # seals its archives


@dataclass(frozen=True, slots=True)
class MemoryReport:
    """What MemoryLifecycle.force_bootstrap() was asked for."""

    sha256: str
    options: RestoreOptions

    def to_json(self) -> dict[str, Any]:
        """As the API answers."""
        return {"sha256": self.sha256, "dry_run": self.options.dry_run}


@dataclass(slots=True)
class MemoryLifecycle:
    """Keeps what it was asked for; refuses while there is a quorum, as a real node does."""

    replicator: InMemoryReplicator
    reports: list[MemoryReport] = field(default_factory=list)

    def join(self, address: str) -> None:
        """Refused: it leads a cluster of its own."""
        raise RecoveryError(f"this node has a cluster, it does not join that of {address}")

    def force_bootstrap(self, archive: Path, options: RestoreOptions) -> MemoryReport:
        """The report of a bootstrap that changed nothing."""
        if _has_quorum(self.replicator):
            raise RecoveryError("this node has a quorum", hint="nothing has to be forced")
        report = MemoryReport(sha256(archive.read_bytes()).hexdigest(), options)
        self.reports.append(report)
        return report

    def restore_online(self, archive: Path, options: RestoreOptions, actor: Actor) -> MemoryReport:
        """The report of a restore that changed nothing."""
        actor.check("restore", "snapshot", "*")
        self.reports.append(MemoryReport(sha256(archive.read_bytes()).hexdigest(), options))
        return self.reports[-1]

    def resume(self, *, others_destroyed: bool, actor: Actor = OPERATOR) -> None:
        """Nothing contests a node in memory."""
        raise RecoveryError("this node is not contested")

    def yield_to(self, name: str, *, confirm_cluster: str) -> str:
        """Nobody else is there."""
        raise RecoveryError(f"no other generation is known as {name!r}")


class NoDrills:
    """A node that must not be wiped."""

    def admit(self, authorization: str) -> None:
        """Denied, whoever asks."""
        raise CommandRejected("denied", "this cluster does not say that it may be wiped")

    def test(self, archive: Path, key: BackupKey) -> RestoreTestResult:
        """Nobody was admitted."""
        raise AssertionError(f"{archive.name} must not be restored here")


class MemoryNode(CatalogueParts):
    """One node in memory. `replicator` has the switches for a lost quorum or a lost answer;
    `far` keeps its backups."""

    def __init__(
        self, spool_dir: Path, *, clock: Clock | None = None, extensions: Iterable[Extension] = ()
    ) -> None:
        self.spool_dir = spool_dir
        self.api_tls: ssl.SSLContext | None = None
        self.replicator = InMemoryReplicator(clock)
        clock = clock or SystemClock()
        self.replicator.machine.register(extensions)
        catalogue = Catalogue(self.replicator, self._seals, extensions=extensions)
        super().__init__(catalogue)
        self._keyring = KeyringSource(self.replicator, catalogue.writer, [KEY])
        self.rotation = Rotation(self.replicator, catalogue.writer, catalogue.reader, self._keyring)
        self.snapshot = SnapshotSaver(
            self.replicator,
            catalogue.writer,
            self._keyring.get_from_view,
            [KEY],
            spool_dir,
            cluster=CLUSTER,
            node=CLUSTER,
        )
        self.lifecycle = MemoryLifecycle(self.replicator)
        block = Backup(enabled=True)  # of its runs nobody does any
        own = MemoryStorage(LOCAL_PREFIX + CLUSTER, clock)
        config = Config(node=Node(data_dir=spool_dir.parent), backup=block)
        self.planned = Planned(
            self.replicator, self.backups, block, node=CLUSTER, local=lambda: own
        )
        self.doctor = Doctor(
            lambda: config,
            self.backups,
            [KEY.key_id],
            clock,
            lambda: self.planned.timetable().next_ms[0],
        )
        self.alerts = Alerts(
            self.replicator,
            lambda _: None,
            Acknowledgements(self.backups, CLUSTER),
            (),
            spool_dir,
            clock,
            cluster=CLUSTER,
            node=CLUSTER,
        )
        self.drill_host = NoDrills()
        self.restore_tests = RestoreTests(
            self.replicator,
            self.backups,
            block,
            lambda: Drills(self.replicator, self.backups, [], None, spool_dir, clock, CLUSTER),
        )
        self.outlook: LagSummary | None = None  # what it says of continuous backup
        self.far = MemoryStorage("far", clock)
        self.changes = MemoryStorage("far", clock)
        retention = Retention(
            self.replicator,
            self.backups,
            self.far,
            Policy(30, keep_at_least=3),
            node=CLUSTER,
            changes=self.changes,
        )
        places = {
            "near": DestinationTraits("disk", False),
            "far": DestinationTraits("object store", offsite=True),
        }
        self.stored = StoredBackups(self.replicator, self.backups, [retention], places)
        self.continuous_backup = ContinuousBackup(
            self.replicator, self.backups, lambda: None, clock
        )
        self.repository = BackupRepository(
            [Location(self.far, self.changes)],
            CLUSTER,
            [KEY],
            locate=self.continuous_backup.locate,
            spool_dir=spool_dir,
        )

    @property
    def revision(self) -> int:
        """Of the state."""
        return self.replicator.machine.revision

    def _seals(self) -> Keyring:
        return self._keyring.get_or_create()

    def status(self) -> Status:
        """The look that a real node gives."""
        machine = self.replicator.machine
        return Status(
            cluster=CLUSTER,
            node=CLUSTER,
            raft=self.replicator.status(),
            revision=machine.revision,
            epoch=machine.epoch,
            rows={kind: machine.count(kind) for kind in KINDS},
            exposed=self.acl.warnings(),
            alerts=self.alerts.current,
            channels=self.alerts.deliveries,
            is_paused=machine.is_paused,
            outlook=self.outlook,
            recovery_point=compute_recovery_point(
                self.outlook,
                self.backups.archives(),
                ["near", "far"],
                ["far"],
                self.replicator.clock_ms(),
            ),
            tested_ms=self.backups.tested_ms(),
        )


@dataclass(slots=True)
class ServedNode:
    """A node in memory behind a real server, on TCP and on a unix socket."""

    node: MemoryNode
    address: str
    socket: Path
    server: ApiServer
    _clients: list[Client] = field(default_factory=list)

    def client(self, token: str | None = None) -> Client:
        """A client: over TCP with a token, over the socket without."""
        target = f"unix:{self.socket}" if token is None else self.address
        self._clients.append(Client(target, token=token))
        return self._clients[-1]

    def token(self, *rules: dict[str, Any]) -> str:
        """A token that may do what the rules say; everything without any."""
        everything = {"resource": "*", "name": "*", "actions": ["*"]}
        self.node.acl.put_policy("test", rules or [everything])
        text = self.node.acl.put_token("test", ["test"]).text
        if text is None:
            raise UsageError("one token for each node")
        return text


@contextmanager
def serve(
    folder: Path,
    *,
    limit: Limits | None = None,
    extensions: Sequence[Extension] = (),
    metrics_require_token: bool = False,
) -> Iterator[ServedNode]:
    """A served node whose spool and socket are in `folder`."""
    spool = folder / "spool"
    spool.mkdir()
    node, path = MemoryNode(spool, extensions=extensions), folder / "heroctl.sock"
    address = f"127.0.0.1:{find_free_ports(1)[0]}"
    with ApiServer(
        node,
        listen=address,
        socket_path=path,
        limit=limit,
        metrics_require_token=metrics_require_token,
    ) as server:
        served = ServedNode(node, address, path, server)
        yield served
        for client in served._clients:
            client.close()
        node.watches.close()


def _has_quorum(replicator: InMemoryReplicator) -> bool:
    return replicator.status().leader_id is not None
