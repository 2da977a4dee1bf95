"""Load a node's backup keys, the key that wraps its keyring, and its TLS certificates."""

from __future__ import annotations

import socket
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING

from ...base.addresses import WILDCARD_HOSTS, is_host, split_address
from ...base.clock import Clock
from ...base.codec import unpack
from ...config.model import Config
from ...crypto.key_state import KeyState
from ...crypto.keys import BackupKey, expand_keys, generate_key_file, list_key_ids, load_key_file
from ...crypto.recipients import Recipient
from ...crypto.sealed import read_wrapping_key_id
from ...errors import ConfigError, NoKey, WrongKey
from ...raft.datadir.checks import CLUSTER_KEY as CLUSTER_KEY
from ...raft.datadir.directory import DataDirectory
from ...raft.datadir.old_files import infer_key_in_use
from ...raft.datadir.stored_state import read_state_until_failure, read_stored_state
from ...raft.network.authentication import PROOF_LABEL, Certificate
from ...raft.network.credentials import DerivedTls, TlsCredentials, TlsFiles, TlsSource
from ...services.backup_records.declarations import KEY_STATE
from ...state.secrets import KEYRING_KEY
from .cache import load_key_state, read_key_cache
from .files import find_missing_key
from .generated import load_generated_keys

if TYPE_CHECKING:
    from ...server.status import TlsStatus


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

    `tls.auto` derives them from `key`, by default the cluster key in the configured file.
    """
    tls = config.tls
    owner = Certificate(config.cluster.name, config.node.name)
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
    from ...server.status import TlsStatus  # This import loads the alert and backup status.

    if credentials is None:
        return None
    return TlsStatus(
        node_expires_ms=int(credentials.contexts.node_expires_s * 1000),
        authority_expires_ms=int(credentials.contexts.ca_expires_s * 1000),
        warnings=tuple(credentials.warnings),
    )


class NodeKeys:
    """The encryption keys of one node, and which of them are in use. Thread-safe.

    Attributes:
        backup: The backup keys, newest first. All of them decrypt.
        chain: The ids of the keys in the cluster key file, newest first.
        generated: The keys that the node generated before it was given its present ones.
        state: The keys in use. Only the node's `KeyFollower` replaces it.
        read_record: Returns the cluster's record, which `state` follows with a short delay.
        recipients: Public keys whose owners can decrypt this node's archives. The node itself does
            not need their private keys.
    """

    def __init__(
        self,
        backup: Sequence[BackupKey],
        secrets: BackupKey,
        recipients: Sequence[Recipient] = (),
        former: Sequence[BackupKey] = (),
    ) -> None:
        """`former` are further keys, which only decrypt."""
        self.backup = expand_keys([*backup, *former] if backup else [])
        self.generated: Sequence[BackupKey] = ()
        self.chain = list_key_ids([secrets])
        self.recipients = recipients
        self.state = KeyState(secrets.key_id, is_tentative=True)
        self.read_record: Callable[[], KeyState | None] = lambda: None
        self._by_id = {key.key_id: key for key in expand_keys([*backup, *former, secrets])}

    def get(self, key_id: str) -> BackupKey:
        return self._by_id[key_id]

    def get_latest_state(self) -> KeyState:
        """Return `state` with every change that this node has applied from the log."""
        return self.state.merge(self.read_record(), self.chain)

    @property
    def wrapping(self) -> BackupKey:
        """The key that this node presents to its peers, and that wraps the keyring."""
        return self.get(self.state.presented)

    def find_backup_key_id(self) -> str | None:
        """Return the key that encrypts backups, or None if this node does not have it."""
        state = self.get_latest_state()
        held = list_key_ids(self.backup)
        if not held:
            return None
        return state.choose_backup_key(
            held, state.presented if held[0] == self.chain[0] else held[0]
        )

    def find_backup_key_error(self) -> WrongKey | None:
        """Return why this node must not write backups with the keys that it has, or None."""
        if not self.backup or self.find_backup_key_id() is not None:
            return None
        return WrongKey(
            f"backups need the cluster's current key {self.get_latest_state().backup}, but this "
            f"node has only {', '.join(list_key_ids(self.backup))}",
            hint="install the newest kit with heroctl key install KIT, or list that key in "
            "backup.encryption_key_file",
        )

    def list_wrappers(self) -> list[BackupKey | Recipient]:
        """Return the keys that a new archive is encrypted for, or raise WrongKey."""
        if (error := self.find_backup_key_error()) is not None:
            raise error
        key_id = self.find_backup_key_id()
        return [*([self.get(key_id)] if key_id else []), *self.recipients]

    def list_wrapper_ids(self) -> list[str]:
        """Return the ids of the keys that decrypt a new archive, if the node may write one."""
        return list(filter(None, (self.find_backup_key_id(), *(r.key_id for r in self.recipients))))

    @property
    def all_keys(self) -> list[BackupKey]:
        """Every key that may decrypt a keyring or an archive, with the wrapping key first."""
        return list(dict.fromkeys([self.wrapping, *self._by_id.values()]))


def read_node_keys(config: Config, data_dir: DataDirectory) -> NodeKeys:
    """Load the configured keys, generating one for a single node that has none.

    Raises:
        NoKey: A key file is unusable, or stored secrets need a key that is not configured.
        WrongKey: The key file is older than the key that the node has used, or was overwritten.
        ConfigError: A cluster of several nodes has no key.
    """
    backup = [load_key_file(path) for path in config.backup.encryption_key_file]
    recipients = tuple(map(Recipient.parse, config.backup.encryption_recipients))
    wrapping = _load_wrapping_key(config, data_dir, backup)
    given = [*backup, wrapping]
    generated = [key for key in load_generated_keys(data_dir.path, given) if key not in given]
    # Peers cannot have a generated key, so a member must not start while its keyring needs one.
    keys = NodeKeys(backup, wrapping, recipients, () if config.raft.peers else generated)
    keys.generated = generated
    is_backup_key = config.secrets.key_file is None
    keys.state = load_key_state(data_dir.path, keys.chain, is_backup_key=is_backup_key)
    if is_backup_key and keys.chain[1:] and read_key_cache(data_dir.path) is None:
        keys.state = _infer_earlier_key_state(data_dir, keys.chain) or keys.state
    if (missing := find_missing_key(config)) and _needs_other_key(config, data_dir, keys):
        raise missing
    return keys


def discard_unused_key(data_dir: DataDirectory) -> None:
    """Delete the key that a failed start has just generated, unless it created a cluster.

    A later restore would otherwise seal the secrets with it, instead of with the operator's key.
    """
    if data_dir.header is None:
        with suppress(OSError):  # The error that stopped the start matters more.
            (data_dir.path / CLUSTER_KEY).unlink()


def _needs_other_key(config: Config, data_dir: DataDirectory, keys: NodeKeys) -> bool:
    """Check whether none of `keys` opens the keyring or, without one, the shared configuration."""
    from ...recovery.shared_config import read_copy  # A normal start does not need this import.

    if (header := data_dir.header) is None:
        return False
    directory = data_dir.generation_directory
    machine = read_state_until_failure(directory, header, include_uncommitted=True).machine
    if (keyring := machine.get("keyring", KEYRING_KEY)) is not None:
        sealed = unpack(keyring)["wrapped"]
    elif config.cluster.shared and (copy := read_copy(data_dir.path)):
        sealed = copy.row
    else:
        return False
    return read_wrapping_key_id(sealed) not in list_key_ids(keys.all_keys)


def _infer_earlier_key_state(data_dir: DataDirectory, chain: Sequence[str]) -> KeyState | None:
    """Return the state of a node without a key cache, if an earlier key has sealed its data."""
    if (header := data_dir.header) is None:
        return None
    directory = data_dir.generation_directory
    machine = read_state_until_failure(directory, header, include_uncommitted=True).machine
    key_id = infer_key_in_use(header, machine)
    if key_id is None or key_id not in chain[1:]:
        return None
    return KeyState(key_id, is_tentative=True).merge(KEY_STATE.read_state(machine), chain)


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
