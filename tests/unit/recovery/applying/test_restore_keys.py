"""Tests for the key with which a restored node decrypts its secrets."""

from __future__ import annotations

from base64 import b64encode
from pathlib import Path

import pytest

from heroctl_cli.local.this_machine import LocalMachine
from heroctl_core.base.local_ports import find_free_ports
from heroctl_core.config.model import Backup, Config, Node, Raft, Secrets
from heroctl_core.crypto.keys import BackupKey, generate_key_file
from heroctl_core.errors import NoKey, WrongKey
from heroctl_core.node.control_plane import ControlPlane
from heroctl_core.node.offline.restore import open_restore
from heroctl_core.node.offline.save import save_offline
from heroctl_core.node.offline.settings import LocalSettings
from heroctl_core.recovery.facts import RestoreOptions
from heroctl_core.snapshot.archive import open_archive
from tests.harness.backups.stopped_nodes import KEY, OTHER_KEY, StoppedNode, job, opened_secret


def key_file(path: Path, key: BackupKey) -> Path:
    """Write one of the two test keys to a file."""
    letter = b"k" if key == KEY else b"o"
    path.write_bytes(b64encode(letter * 32) + b"\n")
    path.chmod(0o600)
    return path


def restore_archive(archive: Path, local: LocalSettings) -> None:
    with open_restore(archive, local, RestoreOptions(), probe=lambda _: []) as opened:
        opened.execute()


@pytest.fixture
def archive(tmp_path: Path) -> Path:
    """Save an archive of a cluster with a secret."""
    return StoppedNode(tmp_path / "source").begin().fill().save(tmp_path / "snap.tar.gz")


@pytest.mark.process
def test_embedded_node_with_secrets_does_not_generate_a_key(tmp_path: Path, archive: Path) -> None:
    path = tmp_path / "node"
    restore_archive(archive, LocalSettings(path, [KEY], cluster_name="heroctl"))
    for _ in range(2):
        with pytest.raises(NoKey, match=f"need key {KEY.key_id}, and no key was given") as caught:
            ControlPlane.open(data_dir=path)
        for place in ("key_file=", "backup.encryption_key_file", f"{path}/cluster.key"):
            assert place in str(caught.value.hint)
        assert not (path / "cluster.key").exists()
    wrong = key_file(tmp_path / "other.key", OTHER_KEY)
    with pytest.raises(WrongKey, match=KEY.key_id):
        ControlPlane.open(data_dir=path, key_file=wrong)
    right = key_file(tmp_path / "right.key", KEY)
    with ControlPlane.open(data_dir=path, key_file=right) as plane:
        assert plane.secrets.get("db-password").value == b"hunter2"
    key_file(path / "cluster.key", KEY)
    with ControlPlane.open(data_dir=path) as plane:
        assert plane.secrets.get("db-password").value == b"hunter2"


def test_offline_save_asks_for_the_clusters_key(tmp_path: Path) -> None:
    StoppedNode(tmp_path / "source").begin().fill()
    with pytest.raises(NoKey) as caught:
        save_offline(LocalSettings(tmp_path / "source"), tmp_path / "snap.tar.gz")
    assert caught.value.hint == "pass the cluster key file: --key-file FILE"


@pytest.mark.process
def test_node_without_secrets_generates_a_key(tmp_path: Path) -> None:
    node = StoppedNode(tmp_path / "source", voters=1).begin()
    node.write(job("web", 1))
    path = tmp_path / "node"
    restore_archive(
        node.save(tmp_path / "snap"), LocalSettings(path, [KEY], cluster_name="heroctl")
    )
    with ControlPlane.open(data_dir=path) as plane:
        plane.secrets.put("later", b"x")
    assert (path / "cluster.key").exists()


@pytest.mark.process
def test_node_with_a_generated_key_can_adopt_a_backup_key(tmp_path: Path) -> None:
    path = tmp_path / "node"
    saved = tmp_path / "snap.tar.gz"
    with ControlPlane.open(data_dir=path) as plane:
        plane.secrets.put("db-password", b"hunter2")
        with pytest.raises(NoKey, match="without a cluster key") as caught:
            plane.snapshot.save(saved)
        assert "open(key_file=FILE)" in str(caught.value.hint)
    with ControlPlane.open(data_dir=path, key_file=key_file(tmp_path / "new.key", KEY)) as plane:
        assert plane.secrets.get("db-password").value == b"hunter2"
        plane.snapshot.save(saved)
    restore_archive(saved, LocalSettings(tmp_path / "new", [KEY], cluster_name="heroctl"))
    assert opened_secret(StoppedNode(tmp_path / "new").view(), KEY) == b"hunter2"


def test_configured_key_wins_over_a_leftover_cluster_key(tmp_path: Path, archive: Path) -> None:
    path = tmp_path / "node"
    path.mkdir(mode=0o700)
    generate_key_file(path / "cluster.key")
    own = key_file(tmp_path / "backup.key", KEY)
    config = Config(node=Node(data_dir=path), backup=Backup(encryption_key_file=(own,)))
    restore_archive(archive, LocalMachine(path, (own,), config).describe_stopped_node())
    assert opened_secret(StoppedNode(path).view(), KEY) == b"hunter2"


def test_archive_of_an_old_key_is_restored_for_the_current_key(
    tmp_path: Path, archive: Path
) -> None:
    path = tmp_path / "node"
    old = key_file(tmp_path / "old.key", KEY)
    new = key_file(tmp_path / "new.key", OTHER_KEY)
    config = Config(node=Node(data_dir=path), backup=Backup(encryption_key_file=(new,)))
    for _ in range(2):
        restore_archive(archive, LocalMachine(path, (old,), config).describe_stopped_node())
        assert opened_secret(StoppedNode(path).view(), OTHER_KEY) == b"hunter2"
    assert len([*(path / "backups").glob("before-restore-*")]) == 1


@pytest.mark.process
def test_server_with_only_recipients_cannot_read_its_backups(tmp_path: Path) -> None:
    sealing = key_file(tmp_path / "secrets.key", OTHER_KEY)
    config = Config(
        node=Node(data_dir=tmp_path / "node"),
        raft=Raft(listen=f"127.0.0.1:{find_free_ports(1)[0]}"),
        secrets=Secrets(key_file=sealing),
        backup=Backup(encryption_recipients=(str(KEY.recipient),)),
    )
    saved = tmp_path / "snap.tar.gz"
    with ControlPlane.open(config, bootstrap=True) as plane:
        plane.secrets.put("db-password", b"hunter2")
        plane.snapshot.save(saved)
    with pytest.raises(WrongKey, match=KEY.key_id):
        open_archive(saved, [OTHER_KEY])
    restore_archive(saved, LocalSettings(tmp_path / "new", [KEY], cluster_name="heroctl"))
    assert opened_secret(StoppedNode(tmp_path / "new").view(), KEY) == b"hunter2"
