"""What the server needs of a node: control_plane.ControlPlane has it, tests build it smaller."""

from __future__ import annotations

import ssl
from collections.abc import Mapping, Sequence
from concurrent.futures import Future
from pathlib import Path
from typing import TYPE_CHECKING, Any, Protocol

from ..alerts.alerts import Alerts
from ..catalogue.access_control.acl import Acl
from ..catalogue.access_control.authorization import OPERATOR, Actor
from ..catalogue.audit import AuditLog
from ..catalogue.backups import Backups
from ..catalogue.extensions import ExtensionTable
from ..catalogue.locks import Leases, Locks
from ..catalogue.members import Members
from ..catalogue.metrics import Metrics
from ..catalogue.reads import Consistency
from ..catalogue.resources.ingress import Ingress
from ..catalogue.resources.jobs import Jobs
from ..catalogue.resources.nodes import Nodes
from ..catalogue.resources.secrets import Secrets
from ..catalogue.resources.settings import Settings
from ..catalogue.rotation import Rotation
from ..catalogue.tasks import Tasks
from ..catalogue.watching.registry import Watches
from ..state.commands import Command
from ..state.machine import View
from ..state.outcome import Outcome
from .status import Status

if TYPE_CHECKING:
    from ..backup.continuous.flush import ContinuousBackup
    from ..backup.destination_doctor import Finding
    from ..backup.planned import Planned  # loads croniter
    from ..backup.save import Snapshot
    from ..backup.stored_archives import StoredBackups  # loads the formats of archives
    from ..crypto.keys import BackupKey
    from ..recovery.facts import RestoreOptions
    from ..recovery.repository import BackupRepository
    from ..recovery.restore_tests import RestoreTests  # loads croniter
    from ..recovery.target import DrillResult


class Doctor(Protocol):
    """Examines what backups need. Both calls raise CommandRejected denied."""

    def examine(self, *, actor: Actor) -> Sequence[Finding]:
        """What is well and what is not; takes as long as the slowest destination."""

    def keys(self) -> Sequence[Mapping[str, Any]]:
        """The keys that open new backups, and who last showed a copy of each; at once."""

    def confirm(self, key_id: str, *, actor: Actor) -> None:
        """Notes that somebody has a copy of the backup key. WrongKey for another one."""


class Snapshots(Protocol):
    """Saves the state of a node."""

    def save(self, path: Path, *, encrypted: bool = True, actor: Actor = ...) -> Snapshot:
        """A verified archive at `path`, of this node's copy when there is no quorum. Raises
        CommandRejected denied, NoKey, FileFault."""


class Report(Protocol):
    """What a restore did, or would do."""

    def to_json(self) -> dict[str, Any]: ...


class Lifecycle(Protocol):
    """Changes of generation while the node runs."""

    def join(self, address: str) -> None:
        """Lets this node, whose folder is empty, join the cluster of the member at `address`.
        Raises RecoveryError for a node that belongs to a cluster, UsageError."""

    def force_bootstrap(self, archive: Path, options: RestoreOptions) -> Report:
        """Makes this node the one voter of the next generation, with the archive's state. Raises
        RecoveryError while there is a quorum, ArchiveError, and CommandRejected conflict when
        `options.plan`, which a dry run here has shown, does not hold any more."""

    def restore_online(self, archive: Path, options: RestoreOptions, actor: Actor) -> Report:
        """Puts the archive's rows in place of the cluster's, on all nodes at once. Raises
        CommandRejected denied, or conflict while another one is under way or as above;
        RecoveryError, ArchiveError, NotApplied."""

    def resume(self, *, others_destroyed: bool, actor: Actor = ...) -> None:
        """Ends a contest that is over, or else the pause after a restore; with `others_destroyed`
        the generation counts as confirmed. Raises RecoveryError while a rival runs, and where
        nothing is to resume."""

    def yield_to(self, name: str, *, confirm_cluster: str) -> str:
        """Gives this node's generation up for that of another node, by its name, address or restore
        id; what was done. Raises RecoveryError for a confirmed generation that serves."""


class DrillHost(Protocol):
    """Restore tests of other clusters, here."""

    def admit(self, authorization: str) -> None:
        """Nothing for who may test here, by that header; CommandRejected denied."""

    def test(self, archive: Path, key: BackupKey) -> DrillResult:
        """What a restore of the archive showed. `key` opens nothing else."""


class Node(Protocol):
    """One running node. Everything may be called from any thread."""

    @property
    def jobs(self) -> Jobs: ...
    @property
    def secrets(self) -> Secrets: ...
    @property
    def settings(self) -> Settings: ...
    @property
    def acl(self) -> Acl: ...
    @property
    def ingress(self) -> Ingress: ...
    @property
    def nodes(self) -> Nodes: ...
    @property
    def metrics(self) -> Metrics: ...
    @property
    def locks(self) -> Locks: ...
    @property
    def leases(self) -> Leases: ...
    @property
    def tasks(self) -> Tasks: ...
    @property
    def members(self) -> Members: ...
    @property
    def audit(self) -> AuditLog: ...
    @property
    def backups(self) -> Backups: ...
    @property
    def alerts(self) -> Alerts: ...
    @property
    def rotation(self) -> Rotation: ...
    @property
    def extensions(self) -> Mapping[str, ExtensionTable]: ...
    @property
    def watches(self) -> Watches: ...
    @property
    def snapshot(self) -> Snapshots: ...
    @property
    def planned(self) -> Planned: ...
    @property
    def stored(self) -> StoredBackups: ...
    @property
    def repository(self) -> BackupRepository: ...
    @property
    def continuous_backup(self) -> ContinuousBackup: ...
    @property
    def doctor(self) -> Doctor: ...
    @property
    def restore_tests(self) -> RestoreTests: ...
    @property
    def drill_host(self) -> DrillHost: ...
    @property
    def lifecycle(self) -> Lifecycle: ...
    @property
    def spool_dir(self) -> Path: ...

    @property
    def revision(self) -> int:
        """Of the state as it is here now."""

    @property
    def api_tls(self) -> ssl.SSLContext | None:
        """With what a listener shows who it is at this moment; None without TLS."""

    def view(self, *, consistency: Consistency = ...) -> View:
        """All rows at one revision."""

    def submit(
        self, command: Command, actor: Actor = OPERATOR, request_id: bytes | str | None = None
    ) -> Future[Outcome]:
        """The future of a write; CommandRejected at once when the actor may not."""

    def status(self) -> Status:
        """The newest look; does not wait for the engine."""
