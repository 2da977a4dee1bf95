"""Tests for starting on an empty data directory when the cluster has backups."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

import pytest

from heroctl_core.backup.naming.names import VERSION_SEPARATOR, build_archive_name
from heroctl_core.backup.storage.base import ListedObject
from heroctl_core.backup.storage.directory import DirectoryStorage
from heroctl_core.base.local_ports import find_free_ports
from heroctl_core.config.model import Backup, Cluster, Config, Node, Raft, Storage
from heroctl_core.crypto.keys import generate_key_file
from heroctl_core.errors import PermissionMissing, RecoveryError, StorageError, UsageError
from heroctl_core.node.first_start import check_first_start
from heroctl_core.raft.datadir.directory import DataDirectory


@pytest.fixture
def config(tmp_path: Path) -> Config:
    """Configure cluster prod with a destination that holds a backup of cluster dev."""
    (tmp_path / "far").mkdir()
    store(tmp_path, "dev", 1)
    far = Storage("local", "far", path=tmp_path / "far")
    node = Node(data_dir=tmp_path / "node")
    generate_key_file(tmp_path / "key")
    backup = Backup(encryption_key_file=(tmp_path / "key",), storage=(far,))
    raft = Raft(listen=f"127.0.0.1:{find_free_ports(1)[0]}")
    return Config(Cluster(name="prod"), node, raft, backup=backup)


def store(tmp_path: Path, cluster: str, revision: int) -> str:
    name = build_archive_name(cluster, "c" * 32, 1, revision, revision * 1000, "d" * 64)
    (tmp_path / "far" / name).write_bytes(b"")
    return name


def check_start(config: Config, *, bootstrap: bool = True) -> bool:
    folder = DataDirectory.open(config.node.data_dir, node_name="node-1", cluster_name="prod")
    try:
        return check_first_start(config, folder, alone=False, bootstrap=bootstrap)
    finally:
        folder.close()


def test_snapshots_of_other_clusters_are_ignored(config: Config) -> None:
    assert not check_start(config)
    with pytest.raises(UsageError, match="is empty") as refused:
        check_start(config, bootstrap=False)
    assert "backups" not in refused.value.message


def test_start_without_bootstrap_names_the_setup_commands(config: Config) -> None:
    with pytest.raises(UsageError, match="is empty") as caught:
        check_start(config, bootstrap=False)
    assert "heroctl init, join or recover" in str(caught.value.hint)


def test_start_without_bootstrap_names_the_backups(config: Config, tmp_path: Path) -> None:
    store(tmp_path, "prod", 1)
    with pytest.raises(
        UsageError, match="is empty, but there are backups of cluster prod"
    ) as caught:
        check_start(config, bootstrap=False)
    assert "heroctl cluster join ADDR" in str(caught.value.hint)
    assert "--others-destroyed" in str(caught.value.hint)


def test_sole_node_is_refused_beside_its_backups(config: Config, tmp_path: Path) -> None:
    store(tmp_path, "prod", 1)
    with pytest.raises(RecoveryError, match="there are backups of cluster prod") as caught:
        check_start(config)
    assert "unused prefix" in str(caught.value.hint), "moving would take dev's backups along"


def test_unreadable_destination_is_an_error_after_which_systemd_restarts(
    config: Config, tmp_path: Path
) -> None:
    (tmp_path / "far").rename(tmp_path / "unplugged")
    with pytest.raises(StorageError, match="far may have backups of cluster prod") as caught:
        check_start(config)
    assert "mount its disk" in str(caught.value.hint)


def test_backups_are_reported_although_another_destination_is_unreadable(
    config: Config, tmp_path: Path
) -> None:
    store(tmp_path, "prod", 1)
    storage = (Storage("local", "away", path=tmp_path / "away"), *config.backup.storage)
    with pytest.raises(RecoveryError, match="there are backups"):
        check_start(replace(config, backup=replace(config.backup, storage=storage)))


@pytest.mark.parametrize("expect", [None, 1])
def test_member_starts_with_a_hold(config: Config, tmp_path: Path, expect: int | None) -> None:
    raft = replace(config.raft, peers={"node-2": "127.0.0.1:1"})
    member = replace(config, cluster=Cluster("prod", bootstrap_expect=expect), raft=raft)
    assert not check_start(member)
    store(tmp_path, "prod", 1)
    assert check_start(member)
    (tmp_path / "far").rename(tmp_path / "unplugged")
    assert check_start(member)


def deny(monkeypatch: pytest.MonkeyPatch, *methods: str) -> None:
    def fail(*_: object) -> None:
        raise PermissionMissing("far: access denied")

    for method in methods:
        monkeypatch.setattr(DirectoryStorage, method, fail)


def test_destination_is_skipped_only_if_it_accepts_uploads(
    config: Config, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    store(tmp_path, "prod", 1)
    deny(monkeypatch, "list", "read_start")
    assert not check_start(config)
    deny(monkeypatch, "put_bytes")
    with pytest.raises(StorageError, match="uploads are denied too"):
        check_start(config)


def test_deleted_snapshots_of_a_versioned_bucket_are_backups_too(
    config: Config, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    name = store(tmp_path, "prod", 1)
    (tmp_path / "far" / name).unlink()
    former = ListedObject(f"{name}{VERSION_SEPARATOR}1", 1, 1)
    monkeypatch.setattr(DirectoryStorage, "list_versions", lambda *_: iter([former]))
    with pytest.raises(RecoveryError, match="former versions of deleted backups") as caught:
        check_start(config)
    assert "heroctl recover" in str(caught.value.hint)
