"""Stopped nodes for recovery tests, with real directories, logs and archives but no engine."""

from __future__ import annotations

import os
import shutil
import sys
from dataclasses import dataclass, field, replace
from pathlib import Path
from unittest.mock import patch

import pytest

from heroctl_core.base.codec import pack, pack_canonical, unpack
from heroctl_core.crypto.keys import BackupKey
from heroctl_core.crypto.sealed import Keyring
from heroctl_core.node.offline import save
from heroctl_core.node.offline.save import save_offline
from heroctl_core.node.offline.settings import LocalSettings
from heroctl_core.raft.datadir.directory import DataDirectory
from heroctl_core.raft.datadir.stored_state import read_stored_state
from heroctl_core.raft.log.entry_log import RaftLog
from heroctl_core.services.backup_records.declarations import (
    FORMER_SIZE,
    HOLD,
    MISSED_WRITES,
    ORIGIN,
)
from heroctl_core.state.acl_commands import DeleteToken, PutPolicy, PutToken
from heroctl_core.state.backups import RESTORED
from heroctl_core.state.commands import Command, DeleteJob, PutJob, PutKeyring, PutSecret
from heroctl_core.state.envelope import Envelope, encode
from heroctl_core.state.permissions import TOKEN_PREFIX
from heroctl_core.state.rows import BACKUPS
from heroctl_core.state.secrets import KEYRING_KEY
from heroctl_core.state.view import View
from tests.harness.clock import ManualClock

CLUSTER = "prod"
T0 = 1_780_000_000_000
KEY = BackupKey(b"k" * 32)
OTHER_KEY = BackupKey(b"o" * 32)
VOTERS = {f"{n}" * 32: (f"node-{n}", f"127.0.0.1:{7100 + n}") for n in (1, 2, 3)}


@dataclass(slots=True)
class StoppedNode:
    """A data directory that is written as a node would, and unlocked between calls."""

    path: Path
    voters: int = 3
    cluster_id: str = ""
    clock: ManualClock = field(default_factory=lambda: ManualClock(T0))
    ahead_ms: int = 0  # This simulates a leader whose clock is ahead.
    _number: int = 0

    def begin(self) -> StoppedNode:
        """Bootstrap a cluster in which this node, node-1, is one of the voters."""
        folder = DataDirectory.open(self.path, node_name="node-1", cluster_name=CLUSTER)
        others = dict(list(VOTERS.items())[1 : self.voters])
        header = folder.bootstrap_cluster(
            CLUSTER, {folder.member_id: ("node-1", "127.0.0.1:7101"), **others}
        )
        self.cluster_id = header.cluster_id
        log = RaftLog.open(folder.generation_directory / "log")
        log.set_term(1, folder.member_id)
        log.append(b"\x01", 2, 1)
        log.set_commit(2)
        log.sync()
        log.close()
        folder.close()
        return self

    def write(self, *commands: Command, committed: bool = True) -> None:
        """Append one log entry with these commands."""
        folder = DataDirectory.open_existing(self.path)
        log = RaftLog.open(folder.generation_directory / "log")
        envelopes = []
        for command in commands:
            self._number += 1
            number = self._number.to_bytes(16)
            time_ms = T0 + self._number + self.ahead_ms
            envelopes.append(encode(Envelope(number, time_ms, "root", "test", command)))
        term = max(log.term, 1)
        log.append(b"\x00" + pack([time_ms, envelopes]), log.last_index + 1, term)
        if committed:
            log.set_commit(log.last_index)
        log.sync()
        log.close()
        folder.close()

    def fill(self) -> StoppedNode:
        """Write a keyring, a secret, two jobs, a policy and two tokens."""
        keyring = Keyring.create()
        self.write(PutKeyring(keyring.wrap(KEY), None))
        sealed = keyring.seal("db-password", b"hunter2")
        self.write(job("web", 1), job("db", 1), PutSecret("db-password", sealed, {}, None))
        rules = [{"actions": ["read"], "effect": "allow", "name": "*", "resource": "job"}]
        self.write(PutPolicy("readers", rules, None))
        self.write(token("ci"), token("old"))
        return self

    def view(self, *, include_uncommitted: bool = True) -> View:
        """Return the state on disk."""
        folder = DataDirectory.open_existing(self.path)
        try:
            assert folder.header is not None
            stored = read_stored_state(
                folder.generation_directory, folder.header, include_uncommitted=include_uncommitted
            )
            return stored.machine.view()
        finally:
            folder.close()

    def local(self) -> LocalSettings:
        return LocalSettings(self.path, [KEY])

    def save(self, target: Path) -> Path:
        """Save the state on disk as an archive."""
        save_offline(self.local(), target, clock=self.clock)
        return target

    def save_regular(self, target: Path) -> Path:
        """Save the state on disk as a node with a quorum would, so that it counts as a backup."""
        build = save._build_manifest_header
        with patch.object(
            save, "_build_manifest_header", lambda *given: replace(build(*given), stale=False)
        ):
            return self.save(target)


def copy_node(source: Path, target: Path) -> None:
    """Copy a data directory, leaving the zero-filled tail of log segments sparse."""

    def copy(one: str, other: str) -> None:
        data = Path(one).read_bytes()
        Path(other).write_bytes(data if len(data) < 1 << 20 else data[: 1 << 16])
        os.truncate(other, len(data))
        shutil.copymode(one, other)

    shutil.copytree(source, target, copy_function=copy)


def job(name: str, replicas: int) -> PutJob:
    return PutJob(name, pack_canonical({"image": "shop/web:1", "replicas": replicas}), {}, None)


def token(name: str, expires_ms: int | None = None) -> PutToken:
    return PutToken(name, name, b"h" * 32, ["readers"], expires_ms, None)


def life_after_the_snapshot(node: StoppedNode) -> None:
    """Add one job, change one, delete one, and revoke a token."""
    node.write(job("new", 1), job("web", 9), DeleteJob("db", None), DeleteToken("old", None))


def rows(view: View) -> dict[tuple[str, str], bytes]:
    """Return every row except the keyring, which each node wraps again, and the restore records."""
    found = {(kind, key): row for kind, key, row in view.rows() if kind != "keyring"}
    found.pop((BACKUPS, FORMER_SIZE.name), None)
    found.pop((BACKUPS, HOLD.name), None)
    found.pop((BACKUPS, MISSED_WRITES.name), None)
    found.pop((BACKUPS, ORIGIN.name), None)
    found.pop((BACKUPS, RESTORED), None)
    return found


def opened_secret(view: View, key: BackupKey) -> bytes:
    """Decrypt the test secret with the keyring in the state."""
    wrapped = view.get("keyring", KEYRING_KEY)
    secret = view.get("secrets", "db-password")
    assert wrapped is not None
    assert secret is not None
    keyring = Keyring.unwrap(unpack(wrapped)["wrapped"], [key])
    return keyring.open("db-password", unpack(secret)["sealed"])


def has_token(view: View, name: str) -> bool:
    return view.get("acl", TOKEN_PREFIX + name) is not None


def is_released(held: list[bytes | None]) -> bool:
    """Check whether nothing but the list refers to its only row."""
    unreferenced = [bytes(bytearray(8))]
    return sys.getrefcount(held[0]) == sys.getrefcount(unreferenced[0])


@pytest.fixture
def node(tmp_path: Path) -> StoppedNode:
    return StoppedNode(tmp_path / "data").begin().fill()


@pytest.fixture
def archive(node: StoppedNode, tmp_path: Path) -> Path:
    return node.save(tmp_path / "snap.tar.gz")
