"""Keep the keys that a running node presents and accepts in line with the cluster's record."""

from __future__ import annotations

import logging
import math
import threading
from contextlib import suppress
from dataclasses import replace
from typing import Protocol

from ...base.clock import Clock
from ...config.model import Config
from ...crypto.key_state import KeyState
from ...crypto.keys import BackupKey
from ...errors import FileFault
from ...raft.datadir.directory import DataDirectory
from ...raft.interface import RaftStatus
from ...raft.network.credentials import DerivedTls, PeerCredentials, TlsCredentials, TlsSource
from ...services.backup_records.declarations import KEY_STATE
from ...state.machine import StateMachine
from .cache import read_key_cache, write_key_cache
from .loading import NodeKeys, derive_proof_key, get_tls_source

log = logging.getLogger("heroctl.keyring")


class KeyHost(Protocol):
    """The part of the runtime whose keys are switched."""

    @property
    def machine(self) -> StateMachine: ...
    def status(self) -> RaftStatus: ...
    def switch_keys(self, trust: PeerCredentials, key_id: str, voter_key_id: str) -> None: ...


class KeyFollower:
    """The owner of `NodeKeys.state` and of the certificates that depend on it.

    Only `reload` may be called outside the engine thread.
    """

    def __init__(
        self, keys: NodeKeys, data_dir: DataDirectory, config: Config | None, clock: Clock
    ) -> None:
        """Load the certificates. `config` is None for a node without a Raft listener."""
        self._keys = keys
        self._data_dir = data_dir
        self._config = config
        self._clock = clock
        self._lock = threading.Lock()
        self._cached = read_key_cache(data_dir.path)
        self._applied: KeyState | None = None
        self._peer_keys: tuple[str, ...] = ()
        source = self._get_tls_source(config)
        self.credentials = None if source is None else TlsCredentials(source, clock)
        self._tls_source = source

    def attach(self, host: KeyHost) -> None:
        """Begin to follow the record of `host`, before its engine starts."""
        self._host = host
        self._keys.read_record = lambda: KEY_STATE.read_state(host.machine)
        self._apply(self._keys.state)

    def refresh(self) -> None:
        """Apply the record, once the node has caught up and no longer replays earlier stages."""
        has_caught_up = math.isfinite(self._host.status().last_contact_s)
        if has_caught_up:
            self._keys.state = self._keys.get_latest_state()
        state = self._keys.state
        cached = self._cached
        # A key file without the cached key may be a mistake, until the node has served with it.
        is_trusted = has_caught_up or cached is None or cached.presented in self._keys.chain
        if state != cached and is_trusted and self._data_dir.header is not None:
            with suppress(FileFault):  # A full disk must not keep the old key accepted.
                write_key_cache(self._data_dir.path, state)
                self._cached = state
        if state != self._applied:
            self._apply(state)

    def adopt(self, key_id: str, address: str) -> None:
        """Present `key_id` from now on, because the member dialed at `address` has proved it."""
        keys = self._keys
        if key_id in keys.state.list_newer(keys.chain):
            keys.state = keys.state.with_presented(key_id)
        elif key_id == self._get_previous_key_id():
            log.warning("%s does not use the newest key yet: joining with key %s", address, key_id)
            self._data_dir.set_join_address(address)  # An old key must never form a new cluster.
            keys.state = self._cached = KeyState(key_id, is_tentative=True)
            write_key_cache(self._data_dir.path, keys.state)

    def reload(self, config: Config) -> None:
        """Switch to the TLS settings of `config`, or raise ConfigError and change nothing."""
        with self._lock:
            source = self._get_tls_source(config)
            if self.credentials is not None and source is not None:
                self.credentials.switch_files(source)
                self._config = config
                self._tls_source = source

    def _get_previous_key_id(self) -> str | None:
        """Return the key to which a node may step back that has never met its cluster."""
        is_new = self._cached is None and self._data_dir.header is None
        is_newest = self._keys.state.presented == self._keys.chain[0]
        return next(iter(self._keys.chain[1:]), None) if is_new and is_newest else None

    def _list_other_accepted_keys(self) -> list[BackupKey]:
        keys = self._keys
        state = self._keys.state
        accepted = {*state.list_newer(keys.chain), state.also_accepted}
        return [keys.get(key_id) for key_id in keys.chain if key_id in accepted]

    def _get_tls_source(self, config: Config | None) -> TlsSource | None:
        keys = self._keys
        source = None if config is None else get_tls_source(config, keys.wrapping)
        if not isinstance(source, DerivedTls):
            return source
        api_key = keys.get(keys.state.api) if keys.state.api in keys.chain else None
        return replace(source, also_trusted=(*self._list_other_accepted_keys(),), api_key=api_key)

    def _apply(self, state: KeyState) -> None:
        with self._lock:
            source = self._get_tls_source(self._config)
            if self.credentials is not None and source is not None and source != self._tls_source:
                self.credentials.switch_files_eventually(source)
                self._tls_source = source
        keys = self._keys
        newer = state.list_newer(self._keys.chain)
        alternatives = filter(None, (*newer, self._get_previous_key_id()))
        trust = PeerCredentials(
            derive_proof_key(keys.wrapping),
            self.credentials,
            {key.key_id: derive_proof_key(key) for key in self._list_other_accepted_keys()},
            tuple(newer),
            {key_id: self._build_alternative(keys.get(key_id), source) for key_id in alternatives},
        )
        # A voter without the installed key would be cut off by the next stage. In a manual change,
        # the newest key already encrypts backups, and members need not have it in this file.
        voter_key_id = state.presented if state.backup in newer else keys.chain[0]
        peer_keys = (state.presented, state.also_accepted, voter_key_id, *trust.alternatives)
        if peer_keys != self._peer_keys:  # A switch also breaks off the handshakes in progress.
            self._host.switch_keys(trust, state.presented, voter_key_id)
            self._peer_keys = peer_keys
        if self._applied is not None:
            log.info(
                "change to key %s: %s", keys.chain[0], state.get_stage(keys.chain[0]).describe()
            )
        self._applied = state

    def _build_alternative(self, key: BackupKey, source: TlsSource | None) -> PeerCredentials:
        credentials = self.credentials
        if isinstance(source, DerivedTls):
            credentials = TlsCredentials(DerivedTls(key, source.owner), self._clock)
        return PeerCredentials(derive_proof_key(key), credentials)
