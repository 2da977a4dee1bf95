"""The parts of a running node that its status, alerts and periodic tasks are built from."""

from __future__ import annotations

from typing import NamedTuple

from ..base.clock import Clock
from ..raft.datadir.directory import DataDirectory
from ..raft.network.credentials import TlsCredentials
from ..raft.runtime import Runtime
from ..services.catalogue import Catalogue
from .backups.config_comparison import BackupConfigCheck
from .backups.health import BackupHealth
from .backups.services import NodeBackups
from .keys.files import KeyFileMonitor
from .monitoring.unreadable_files import UnreadableFileReporter


class NodeParts(NamedTuple):
    """The objects that last as long as the node, across reloads and generations."""

    runtime: Runtime
    catalogue: Catalogue
    backups: NodeBackups
    backup_health: BackupHealth
    backup_config: BackupConfigCheck
    data_dir: DataDirectory
    credentials: TlsCredentials | None
    clock: Clock
    key_files: KeyFileMonitor
    file_reporter: UnreadableFileReporter
