"""The keys and certificates of one node: what encrypts its snapshots, what wraps the keyring of its
secrets, and what it shows to the other nodes."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from ..base.clock import Clock
from ..base.codec import unpack
from ..config.model import Config
from ..crypto.keys import BackupKey, generate_key_file, load_key_file
from ..crypto.recipients import Recipient
from ..crypto.sealed import wrapped_key_id
from ..errors import ConfigError, NoKey
from ..raft.datadir.directory import DataFolder
from ..raft.datadir.stored_state import read_stored
from ..raft.network.authentication import PROOF_LABEL, Certificate
from ..raft.network.credentials import Credentials, TlsFiles
from ..server.status import TlsStatus
from ..state.secrets import KEYRING_KEY

CLUSTER_KEY: Final = "cluster.key"


def proof_key(key: BackupKey) -> bytes:
    """The key by which nodes prove to each other that they have `key`."""
    return key.derive(PROOF_LABEL)


def tls_files(config: Config) -> TlsFiles | None:
    """The certificates that the configuration names and whose they must be, None without any."""
    tls = config.tls
    if tls.ca_file is None or tls.cert_file is None or tls.key_file is None:
        return None
    owner = Certificate(config.cluster.name, config.node.name)
    return TlsFiles(tls.ca_file, tls.cert_file, tls.key_file, owner)


def read_credentials(config: Config, clock: Clock) -> Credentials | None:
    """The certificates of the configuration, read; None without any. ConfigError."""
    files = tls_files(config)
    return None if files is None else Credentials(files, clock)


def tls_status(credentials: Credentials | None) -> TlsStatus | None:
    """Until when they are valid, and what is wrong with them; None without any."""
    if credentials is None:
        return None
    return TlsStatus(
        node_expires_ms=int(credentials.contexts.node_expires_s * 1000),
        authority_expires_ms=int(credentials.contexts.authority_expires_s * 1000),
        warnings=tuple(credentials.warnings),
    )


@dataclass(frozen=True, slots=True)
class NodeKeys:
    """`backup`: the first encrypts, all decrypt. `wrapping` wraps the keyring. `recipients` can
    open what this node saves; it cannot, unless it has their keys."""

    backup: Sequence[BackupKey]
    wrapping: BackupKey
    recipients: Sequence[Recipient] = ()

    @property
    def wrappers(self) -> list[BackupKey | Recipient]:
        """Who can open an archive that is made here."""
        return [*self.backup[:1], *self.recipients]

    @property
    def all(self) -> list[BackupKey]:
        """Everything that may open a keyring or an archive, the wrapping key first."""
        return [self.wrapping, *(k for k in self.backup if k.key_id != self.wrapping.key_id)]


def read_node_keys(config: Config, folder: DataFolder) -> NodeKeys:
    """The keys that the configuration names; one embedded node makes its own when it names none.
    NoKey for a file that cannot be used or is needed, ConfigError for a cluster without any."""
    backup = [load_key_file(path) for path in config.backup.encryption_key_file]
    own = folder.path / CLUSTER_KEY
    if backup and not config.raft.peers and own.exists():
        backup.append(load_key_file(own))  # it began without a key: its keyring may still need this
    recipients = tuple(map(Recipient.parse, config.backup.encryption_recipients))
    return NodeKeys(backup, _wrapping(config, folder, backup), recipients)


def _wrapping(config: Config, folder: DataFolder, backup: Sequence[BackupKey]) -> BackupKey:
    if config.secrets.key_file is not None:
        return load_key_file(config.secrets.key_file)
    if backup:
        return backup[0]
    if config.raft.peers:
        raise ConfigError(
            "a cluster of several nodes needs a key that all of them have: "
            "backup.encryption_key_file or secrets.key_file",
            hint="heroctl key generate FILE, then copy it to each node",
        )
    path = folder.path / CLUSTER_KEY
    if not path.exists():
        _refuse_sealed(folder)
        generate_key_file(path)
    return load_key_file(path)


def _refuse_sealed(folder: DataFolder) -> None:
    """NoKey when secrets in the folder are sealed under a key that exists somewhere: a new one
    would open none of them, and would look as if it were the right one."""
    if folder.header is None:
        return
    stored = read_stored(folder.generation_folder, folder.header, include_uncommitted=True)
    row = stored.machine.get("keyring", KEYRING_KEY)
    if row is not None:
        raise NoKey(
            f"the secrets in {folder.path} need key {wrapped_key_id(unpack(row)['wrapped'])}, "
            "and no key was given",
            hint="give its file to open(key_file=...), name it in backup.encryption_key_file or "
            f"secrets.key_file, or put it at {folder.path / CLUSTER_KEY}",
        )
