"""Tests for starting on an empty data directory when the cluster has backups."""

from __future__ import annotations

import logging
import subprocess
import sys
from pathlib import Path

import pytest

from heroctl_core import ControlPlane
from heroctl_core.backup.naming.names import build_archive_name
from heroctl_core.base.local_ports import find_free_ports
from heroctl_core.catalogue.access_control.authorization import OPERATOR
from heroctl_core.config.flatten import to_json_tree
from heroctl_core.config.model import Backup, Cluster, Config, Node, Raft, Storage
from heroctl_core.config.yaml_text import dump
from heroctl_core.crypto.keys import generate_key_file
from heroctl_core.errors import UsageError
from heroctl_core.node.first_start import check_first_start
from heroctl_core.raft.datadir.directory import DataDirectory
from heroctl_core.recovery.facts import RestoreOptions
from tests.harness.polling import wait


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


def check_start(config: Config, *, bootstrap: bool = True) -> str:
    folder = DataDirectory.open(config.node.data_dir, node_name="node-1", cluster_name="prod")
    try:
        return check_first_start(config, folder, alone=False, bootstrap=bootstrap)
    finally:
        folder.close()


@pytest.mark.process
def test_new_cluster_warns_about_existing_backups_until_restored(
    config: Config, tmp_path: Path
) -> None:
    store(tmp_path, "prod", 1)
    store(tmp_path, "prod", 2)
    with ControlPlane.open(config, bootstrap=True) as cp:
        cp.jobs.put("web", {})  # The node still serves.
        [warning] = [
            each for each in cp.status().raft.warnings if "backups of cluster prod" in each
        ]
        assert "1970-01-01T00:00:02Z" in warning
        assert f"heroctl snapshot restore --latest --online --confirm-cluster {'c' * 12}" in warning
        cp.snapshot.save(tmp_path / "snap.tar.gz")
        cp.lifecycle.restore_online(tmp_path / "snap.tar.gz", RestoreOptions(), OPERATOR)
        wait(lambda: "backups of cluster" not in str(cp.status().raft.warnings))


@pytest.mark.process
def test_bootstrap_command_warns_about_existing_backups(config: Config, tmp_path: Path) -> None:
    store(tmp_path, "prod", 1)
    (tmp_path / "server.yaml").write_text(dump(to_json_tree(config)))
    words = ["cluster", "bootstrap", "--config", tmp_path / "server.yaml"]
    command = [sys.executable, "-m", "heroctl_cli", *words]
    done = subprocess.run(command, capture_output=True, text=True, check=True)
    assert f"snapshot restore --latest --confirm-cluster {'c' * 12}" in " ".join(
        done.stderr.split()
    )


def test_snapshots_of_other_clusters_are_ignored(config: Config) -> None:
    assert check_start(config) == ""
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
    assert "after a loss: heroctl snapshot restore --latest, or FILE" in str(caught.value.hint)


def test_unreachable_destination_does_not_block_the_first_start(
    config: Config, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    (tmp_path / "far").rename(tmp_path / "unplugged")
    with caplog.at_level(logging.WARNING, "heroctl"):
        assert check_start(config) == ""
    assert "could not query far" in caplog.text and "backups of cluster prod" in caplog.text
