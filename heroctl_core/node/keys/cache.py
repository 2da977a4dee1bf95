"""The copy of the key state in a data directory, which applies until the node has caught up.

A restore into an empty directory makes the kit's newest key current. If the newest snapshot has an
earlier key, clients see that key's CA until `heroctl key finish`.
"""

from __future__ import annotations

import os
from collections.abc import Sequence
from dataclasses import asdict, replace
from pathlib import Path

from ...crypto.key_state import KeyState, parse_key_state
from ...crypto.keys import BackupKey, expand_keys
from ...errors import WrongKey
from ...raft.datadir.checks import KEY_STATE_FILE
from ...raft.datadir.identity import read_json, write_json


def read_key_cache(data_dir: Path) -> KeyState | None:
    """Return the cached state, or None if there is none. Raise Damaged if it is corrupt."""
    path = data_dir / KEY_STATE_FILE
    # Unlike Path.exists, this is false for a user who may not enter the directory.
    if not os.access(path, os.F_OK):
        return None
    return parse_key_state(read_json(path, hint=f"delete {path}: the node writes it again"))


def write_key_cache(data_dir: Path, state: KeyState) -> None:
    """Durably replace the cached state."""
    write_json(data_dir / KEY_STATE_FILE, asdict(state))


def choose_offline_backup_key(data_dir: Path, keys: Sequence[BackupKey]) -> list[BackupKey]:
    """Return the key, if any, with which a command encrypts an archive of the local node.

    That is the first of `keys`, unless it is only installed so far.

    Raises:
        WrongKey: The first key is retired.
    """
    if not keys or (state := read_key_cache(data_dir)) is None:
        return list(keys[:1])
    in_use = (key for key in expand_keys(keys[:1]) if key.key_id in (state.presented, state.backup))
    key = next(in_use, keys[0])
    if key.key_id in state.retired:
        raise WrongKey(
            f"key {key.key_id} is retired, and the cluster now encrypts with {state.backup}",
            hint="pass the newest kit: --key-file KIT",
        )
    return [key]


def list_ca_warnings(key: BackupKey) -> tuple[str, ...]:
    """Warn that a node restored without a cache presents the CA of the kit's newest key.

    Backups do not record whether a key change was still waiting for clients.
    """
    warning = (
        f"clients will see the CA of key {key.key_id}. If the change to that key was unfinished, "
        "they reject this node until their CA file has the output of: heroctl tls ca"
    )
    return (warning,) if expand_keys([key])[1:] else ()


def load_key_state(data_dir: Path, chain: Sequence[str], *, is_backup_key: bool) -> KeyState:
    """Return the state with which a node starts whose cluster key file has the keys `chain`.

    A file with a single other key is a manual key change. `is_backup_key` is false for a separate
    `secrets.key_file`, which may keep a retired backup key.

    Raises:
        WrongKey: The file has a retired key, or is the kit of another key change.
    """
    cached = read_key_cache(data_dir) or KeyState(chain[0], is_tentative=True)
    if cached.presented in chain:
        return cached
    if is_backup_key and (len(chain) > 1 or chain[0] in cached.retired):
        kind = "the retired key" if chain[0] in cached.retired else "the kit of key"
        raise WrongKey(
            f"this node uses key {cached.presented}, but its key file has {kind} {chain[0]}",
            hint="install the newest kit: heroctl key install KIT. If the directory now belongs to "
            f"another cluster, delete {data_dir / KEY_STATE_FILE}",
        )
    return replace(cached, presented=chain[0], also_accepted="", api="", is_tentative=True)
