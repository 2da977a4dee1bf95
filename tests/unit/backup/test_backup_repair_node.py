"""Tests for self-repair in a running node."""

from __future__ import annotations

from pathlib import Path

import pytest

from heroctl_core.base.local_ports import find_free_ports
from heroctl_core.catalogue.records.backup_store import read_damage
from heroctl_core.config.model import Backup, Config, Node, Raft, Storage
from heroctl_core.control_plane import ControlPlane
from heroctl_core.crypto.keys import generate_key_file
from tests.harness.backups.repairing_node import flip_byte
from tests.harness.polling import wait

pytestmark = pytest.mark.process


def test_snapshot_that_fails_verification_is_replaced(tmp_path: Path) -> None:
    generate_key_file(tmp_path / "key")
    (far := tmp_path / "far").mkdir()
    storage = (Storage("local", "far", path=far),)
    config = Config(
        node=Node(data_dir=tmp_path / "node"),
        raft=Raft(listen=f"127.0.0.1:{find_free_ports(1)[0]}"),
        backup=Backup(enabled=True, encryption_key_file=(tmp_path / "key",), storage=storage),
    )
    with ControlPlane.open(config, bootstrap=True) as plane:
        wait(lambda: any(archive.copies["far"].opened_ms for archive in plane.backups.archives()))
        [snapshot] = far.glob("*.tar.gz")
        data = snapshot.read_bytes()
        flip_byte(snapshot)
        assert not plane.repository.verify().ok
        wait(lambda: snapshot.read_bytes() == data)
        wait(lambda: not read_damage(plane.backups, "far").findings)
