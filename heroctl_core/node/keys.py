"""Load a node's backup keys, the key that wraps its keyring, and its TLS certificates."""

from __future__ import annotations

import socket
from collections.abc import Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING

from ..base.addresses import WILDCARD_HOSTS, is_host, split_address
from ..base.clock import Clock
from ..base.codec import unpack
from ..config.model import Config
from ..crypto.keys import BackupKey, generate_key_file, load_key_file
from ..crypto.recipients import Recipient
from ..crypto.sealed import read_wrapping_key_id
from ..errors import ConfigError, NoKey
from ..raft.datadir.checks import CLUSTER_KEY as CLUSTER_KEY
from ..raft.datadir.directory import DataDirectory
from ..raft.datadir.stored_state import read_stored_state
from ..raft.network.authentication import PROOF_LABEL, Certificate
from ..raft.network.credentials import DerivedTls, TlsCredentials, TlsFiles, TlsSource
from ..state.secrets import KEYRING_KEY

if TYPE_CHECKING:
    from ..server.status import TlsStatus


def derive_proof_key(key: BackupKey) -> bytes:
    """Derive the key with which nodes prove to each other that they hold `key`."""
    return key.derive(PROOF_LABEL)


def load_secrets_key(config: Config) -> BackupKey:
    """Load the key that protects stored secrets, or raise NoKey."""
    path = config.secrets.key_file or next(iter(config.backup.encryption_key_file), None)
    if path is None:
        raise NoKey(
            "the configuration names no key",
            hint="set backup.encryption_key_file or secrets.key_file",
        )
    return load_key_file(path)


def get_tls_source(config: Config, key: BackupKey | None = None) -> TlsSource | None:
    """Return where this node's certificates come from, or None without TLS.

    `tls.auto` derives them from `key`, by default the secrets key in the configured file.
    """
    tls, owner = config.tls, Certificate(config.cluster.name, config.node.name)
    if tls.auto:
        return DerivedTls(key or load_secrets_key(config), owner, _list_hosts(config), tls.ca_file)
    if tls.ca_file is None or tls.cert_file is None or tls.key_file is None:
        return None
    return TlsFiles(tls.ca_file, tls.cert_file, tls.key_file, owner)


def _list_hosts(config: Config) -> tuple[str, ...]:
    """Return the host names and IP addresses at which clients may reach this node."""
    addresses = config.raft.advertised, config.raft.listen, config.api.listen
    hosts = [split_address(address)[0] for address in addresses]
    hosts += [socket.gethostname(), "localhost", "127.0.0.1", "::1"]
    usable = [host for host in hosts if is_host(host) and host not in WILDCARD_HOSTS]
    return tuple(dict.fromkeys([*usable, *config.tls.names]))


def read_credentials(
    config: Config, clock: Clock, key: BackupKey | None = None
) -> TlsCredentials | None:
    """Load or derive the certificates, or return None without TLS. See `get_tls_source`.

    Raises:
        ConfigError: A TLS file cannot be used.
    """
    source = get_tls_source(config, key)
    return None if source is None else TlsCredentials(source, clock)


def get_tls_status(credentials: TlsCredentials | None) -> TlsStatus | None:
    """Return the certificates' expiry times and warnings, or None without TLS."""
    from ..server.status import TlsStatus  # This import loads the alert and backup status.

    if credentials is None:
        return None
    return TlsStatus(
        node_expires_ms=int(credentials.contexts.node_expires_s * 1000),
        authority_expires_ms=int(credentials.contexts.ca_expires_s * 1000),
        warnings=tuple(credentials.warnings),
    )


@dataclass(frozen=True, slots=True)
class NodeKeys:
    """The encryption keys of one node.

    Attributes:
        backup: The backup keys. The first encrypts; all decrypt.
        wrapping: The key that wraps the keyring of stored secrets.
        recipients: Public keys whose owners can decrypt this node's archives. The node itself does
            not need their private keys.
    """

    backup: Sequence[BackupKey]
    wrapping: BackupKey
    recipients: Sequence[Recipient] = ()

    @property
    def wrappers(self) -> list[BackupKey | Recipient]:
        """The backup key and public keys with which this node's archives are encrypted."""
        return [*self.backup[:1], *self.recipients]

    @property
    def all_keys(self) -> list[BackupKey]:
        """Every key that may decrypt a keyring or an archive, with the wrapping key first."""
        return [self.wrapping, *(k for k in self.backup if k.key_id != self.wrapping.key_id)]


def read_node_keys(config: Config, data_dir: DataDirectory) -> NodeKeys:
    """Load the configured keys, generating one for a single node that has none.

    Raises:
        NoKey: A key file is unusable, or stored secrets need a key that is not configured.
        ConfigError: A cluster of several nodes has no key.
    """
    backup = [load_key_file(path) for path in config.backup.encryption_key_file]
    generated_key_path = data_dir.path / CLUSTER_KEY
    if backup and not config.raft.peers and generated_key_path.exists():
        # The node first ran without a configured key, so its keyring may still need this one.
        backup.append(load_key_file(generated_key_path))
    recipients = tuple(map(Recipient.parse, config.backup.encryption_recipients))
    return NodeKeys(backup, _load_wrapping_key(config, data_dir, backup), recipients)


def _load_wrapping_key(
    config: Config, data_dir: DataDirectory, backup: Sequence[BackupKey]
) -> BackupKey:
    if config.secrets.key_file is not None:
        return load_key_file(config.secrets.key_file)
    if backup:
        return backup[0]
    if config.raft.peers:
        raise ConfigError(
            "a cluster of several nodes needs a shared key: "
            "backup.encryption_key_file or secrets.key_file",
            hint="heroctl key generate FILE, then copy it to each node",
        )
    path = data_dir.path / CLUSTER_KEY
    if not path.exists():
        _check_no_existing_keyring(data_dir)
        generate_key_file(path)
    return load_key_file(path)


def _check_no_existing_keyring(data_dir: DataDirectory) -> None:
    """Raise NoKey if the data directory holds a keyring that needs an existing key.

    A newly generated key would decrypt none of the secrets, but would look like the right key.
    """
    if data_dir.header is None:
        return
    stored = read_stored_state(
        data_dir.generation_directory, data_dir.header, include_uncommitted=True
    )
    row = stored.machine.get("keyring", KEYRING_KEY)
    if row is not None:
        raise NoKey(
            f"the secrets in {data_dir.path} need key "
            f"{read_wrapping_key_id(unpack(row)['wrapped'])}, "
            "and no key was given",
            hint="pass its file to open(key_file=...), set it in backup.encryption_key_file or "
            f"secrets.key_file, or put it at {data_dir.path / CLUSTER_KEY}",
        )
