"""The local settings and keys of a stopped node."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path

from ...config.model import Config
from ...crypto.keys import BackupKey, expand_keys, load_key_file
from ...crypto.recipients import Recipient
from ...raft.datadir.checks import is_claimed
from ...raft.datadir.identity import read_identity
from ...recovery.applying.restore import FindEnds
from ...recovery.facts import StoredEnds
from ...snapshot.archive import KeyWrapper
from ..keys.cache import choose_offline_backup_key, read_key_cache
from ..keys.generated import load_generated_keys
from ..keys.loading import CLUSTER_KEY


@dataclass(frozen=True, slots=True)
class LocalSettings:
    """The local settings of a stopped node.

    `node_name`, `cluster_name` and `address` are None if the node has no configuration. The values
    in the data directory then apply. `address` is also None for a standalone node.

    Attributes:
        keys: The backup keys. The first one encrypts new archives. During a key change, its
            predecessor does so until the cluster has switched.
        recipients: Public keys whose owners can also decrypt archives.
        wrapping: The key that encrypts the keyring of the secrets: the one in `secrets.key_file` if
            that is set, or else the node's first backup key. If None, `cluster.key` in the data
            directory is used, if it exists.
        address: The advertised Raft address.
        peers: The Raft address of each other node, by name.
        find_ends: Lists the newest stored state of each timeline at the destinations.
        config: The effective configuration, if the node has one.
        note: Receives the progress of a slow listing.
    """

    data_dir: Path
    keys: Sequence[BackupKey] = ()
    recipients: Sequence[Recipient] = ()
    wrapping: BackupKey | None = None
    node_name: str | None = None
    cluster_name: str | None = None
    address: str | None = None
    peers: Mapping[str, str] = field(default_factory=dict)
    find_ends: FindEnds = field(default=StoredEnds, compare=False)
    config: Config | None = None
    note: Callable[[str], object] = field(default=lambda _: None, compare=False)

    @property
    def wrappers(self) -> list[KeyWrapper]:
        """The backup key and public keys with which this node's archives are encrypted."""
        return [*choose_offline_backup_key(self.data_dir, self.keys), *self.recipients]

    def find_cluster_name(self) -> str:
        """Return the configured cluster name, or that of the data directory if there is one."""
        if self.cluster_name is not None:
            return self.cluster_name
        identity = read_identity(self.data_dir)
        if identity is None or not is_claimed(self.data_dir):
            return ""
        return identity.cluster_name

    def load_all_keys(self) -> list[BackupKey]:
        """Return every key that may decrypt the keyring in the data directory."""
        keys = [*self.keys, *([self.wrapping] if self.wrapping else [])]
        return expand_keys([*keys, *load_generated_keys(self.data_dir, keys)])

    def load_wrapping_key(self) -> BackupKey | None:
        """Return the key that the node will open its keyring with, as at node startup."""
        path = self.data_dir / CLUSTER_KEY
        if self.wrapping is None and path.exists():
            return load_key_file(path)
        if self.wrapping is None or (state := read_key_cache(self.data_dir)) is None:
            return self.wrapping
        chain = expand_keys([self.wrapping])
        return next((key for key in chain if key.key_id == state.presented), self.wrapping)
