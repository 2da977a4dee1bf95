"""An empty data folder whose cluster has backups may be a lost disk."""

from __future__ import annotations

import logging
import subprocess
import sys
from pathlib import Path

import pytest

from heroctl_cli.cluster.local_cluster import find_free_ports
from heroctl_core import ControlPlane
from heroctl_core.backup.names import build_archive_name
from heroctl_core.catalogue.access_control.authorization import OPERATOR
from heroctl_core.config.model import Backup, Cluster, Config, Node, Raft, Storage
from heroctl_core.config.values import to_json_tree
from heroctl_core.config.yaml_text import dump
from heroctl_core.crypto.keys import generate_key_file
from heroctl_core.errors import UsageError
from heroctl_core.node.first_start import check_first_start
from heroctl_core.raft.datadir.directory import DataDirectory
from heroctl_core.recovery.facts import RestoreOptions
from tests.harness.polling import wait


@pytest.fixture
def config(tmp_path: Path) -> Config:
    """A node of cluster prod, with a destination that has a backup of cluster dev."""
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


def checked(config: Config, *, bootstrap: bool = True) -> str:
    folder = DataDirectory.open(config.node.data_dir, node_name="node-1", cluster_name="prod")
    try:
        return check_first_start(config, folder, alone=False, bootstrap=bootstrap)
    finally:
        folder.close()


def test_a_new_cluster_says_what_was_there_before(config: Config, tmp_path: Path) -> None:
    """A server that is always told to make one does it, but not without a word, until the state is
    back or the next start."""
    store(tmp_path, "prod", 1)
    newest = store(tmp_path, "prod", 2)
    with ControlPlane.open(config, bootstrap=True) as cp:
        cp.jobs.put("web", {})  # it serves
        [told] = [each for each in cp.status().raft.warnings if "backups of cluster prod" in each]
        assert "1970-01-01T00:00:02Z" in told
        assert (
            f"heroctl snapshot restore far/{newest} --online --confirm-cluster {'c' * 12}" in told
        )
        cp.snapshot.save(tmp_path / "snap.tar.gz")
        cp.lifecycle.restore_online(tmp_path / "snap.tar.gz", RestoreOptions(), OPERATOR)
        wait(lambda: "backups of cluster" not in str(cp.status().raft.warnings))


def test_the_command_that_makes_a_cluster_says_it_too(config: Config, tmp_path: Path) -> None:
    """After `heroctl cluster bootstrap` the server finds no empty folder any more."""
    store(tmp_path, "prod", 1)
    (tmp_path / "server.yaml").write_text(dump(to_json_tree(config)))
    words = ["cluster", "bootstrap", "--config", tmp_path / "server.yaml"]
    command = [sys.executable, "-m", "heroctl_cli", *words]
    done = subprocess.run(command, capture_output=True, text=True, check=True)
    assert f"snapshot restore --latest --confirm-cluster {'c' * 12}" in " ".join(
        done.stderr.split()
    )


def test_a_first_start_needs_no_more_than_the_word(config: Config) -> None:
    """Backups of other clusters in the same place do not count."""
    assert checked(config) == ""
    with pytest.raises(UsageError, match="is empty") as refused:
        checked(config, bootstrap=False)
    assert "backups" not in refused.value.message


def test_a_server_that_was_not_told_to_names_the_backups(config: Config, tmp_path: Path) -> None:
    """After a loss one command brings them back."""
    store(tmp_path, "prod", 1)
    with pytest.raises(UsageError, match="is empty, but there are backups of cluster prod") as no:
        checked(config, bootstrap=False)
    assert "after a loss: heroctl snapshot restore FILE, or --latest" in str(no.value.hint)


def test_a_destination_that_does_not_answer_stops_no_first_start(
    config: Config, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    """Nobody knows what it has: the log says so, with the way back."""
    (tmp_path / "far").rename(tmp_path / "unplugged")
    with caplog.at_level(logging.WARNING, "heroctl"):
        assert checked(config) == ""
    assert "could not query far" in caplog.text and "backups of cluster prod" in caplog.text
