"""Tests that refused restores explain why and leave the directory unchanged."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path

import pytest

from heroctl_core.backup.runs import save
from heroctl_core.crypto.sealed import Keyring
from heroctl_core.errors import (
    Busy,
    Damaged,
    FileFault,
    NodeFault,
    NoKey,
    NotAnArchive,
    RecoveryError,
    UsageError,
    WrongKey,
)
from heroctl_core.node.offline.restore import open_restore
from heroctl_core.node.offline.save import save_offline
from heroctl_core.node.offline.settings import LocalSettings
from heroctl_core.raft.datadir.directory import DataDirectory
from heroctl_core.recovery.facts import ProbedPeer, RestoreOptions
from heroctl_core.state.commands import PutSecret
from tests.harness.backups.restores import (
    LATER,
    PLAIN,
    build_plan,
    files_of,
    probe_no_peers,
    restore,
)
from tests.harness.backups.stopped_nodes import CLUSTER, KEY, OTHER_KEY, StoppedNode, rows


def test_plan_for_an_empty_directory_is_refused_once_it_is_filled(
    archive: Path, tmp_path: Path
) -> None:
    local = LocalSettings(tmp_path / "new", [KEY])
    with open_restore(archive, local, PLAIN, probe=probe_no_peers, clock=LATER) as opened:
        restore(archive, local)
        before = files_of(local.data_dir)
        with pytest.raises(RecoveryError, match="was empty when the restore was planned"):
            opened.execute()
    assert files_of(local.data_dir) == before
    assert restore(archive, local).plan.generation == 3


def test_invalid_directory_is_refused_during_planning(archive: Path, tmp_path: Path) -> None:
    file = tmp_path / "file"
    loop = tmp_path / "loop"
    file.write_text("x")
    loop.symlink_to(loop)
    for path in (file, loop):
        with pytest.raises((UsageError, FileFault), match=path.name):
            build_plan(archive, LocalSettings(path, [KEY]))


@pytest.mark.parametrize("name", ["CURRENT", "node.json", "lock", "generations/x", "spool/x"])
def test_save_refuses_paths_in_a_data_directory_except_backups(
    node: StoppedNode, name: str
) -> None:
    before = files_of(node.path)
    way = node.path.parent / "way"
    way.symlink_to(node.path)
    for folder in (node.path, way):
        with pytest.raises(UsageError, match="inside the node's data directory"):
            save_offline(node.local(), folder / name, overwrite=True)
    assert files_of(node.path) == before
    save_offline(node.local(), node.path / "backups" / "mine.tar.gz")


def test_directory_with_foreign_files_is_left_untouched(archive: Path, tmp_path: Path) -> None:
    path = tmp_path / "home"
    path.mkdir()
    (path / "letters.txt").write_text("x")
    with pytest.raises(UsageError, match="is not empty and is not a HeroCtl data directory"):
        restore(archive, LocalSettings(path, [KEY]))
    assert [p.name for p in path.iterdir()] == ["letters.txt"]


def test_all_known_peers_are_probed_and_a_quorum_refuses(node: StoppedNode, archive: Path) -> None:
    asked: list[str] = []

    def serving(addresses: Sequence[str]) -> list[ProbedPeer]:
        asked.extend(addresses)
        return [ProbedPeer(addresses[0], "node-2", node.cluster_id, has_quorum=True)]

    before = files_of(node.path)
    local = LocalSettings(node.path, [KEY], peers={"node-4": "127.0.0.1:7104"})
    with pytest.raises(RecoveryError, match="the cluster is running with a quorum: node-2"):
        restore(archive, local, RestoreOptions(force_bootstrap=True), probe=serving)
    assert asked == ["127.0.0.1:7102", "127.0.0.1:7103", "127.0.0.1:7104"]
    assert files_of(node.path) == before


def test_foreign_archive_needs_its_cluster_id(node: StoppedNode, tmp_path: Path) -> None:
    other = StoppedNode(tmp_path / "other").begin().fill()
    foreign = other.save(tmp_path / "foreign.tar.gz")
    before = files_of(node.path)
    for options in (PLAIN, RestoreOptions(confirm_cluster=CLUSTER)):
        with pytest.raises(RecoveryError, match="the archive is from another cluster") as caught:
            restore(foreign, node.local(), options)
        assert f"name: --confirm-cluster {other.cluster_id[:8]}" in str(caught.value.hint)
    assert files_of(node.path) == before
    restore(foreign, node.local(), RestoreOptions(confirm_cluster=other.cluster_id[:8]))
    folder = DataDirectory.open(node.path, node_name="node-1", cluster_name=CLUSTER)
    folder.close()
    assert folder.header is not None
    assert folder.header.cluster_id == folder.identity.cluster_id == other.cluster_id
    assert rows(node.view()) == rows(other.view())


def test_directory_with_a_failed_fsync_is_refused(node: StoppedNode, archive: Path) -> None:
    folder = DataDirectory.open_existing(node.path)
    folder.record_failed_disk_write("Input/output error")
    folder.close()
    with pytest.raises(NodeFault, match="may be inconsistent after a failed write"):
        restore(archive, node.local())
    assert len(list((node.path / "generations").iterdir())) == 1


@pytest.mark.parametrize("keys", [[], [OTHER_KEY]], ids=["none", "another"])
def test_missing_or_wrong_key_changes_nothing(
    node: StoppedNode, archive: Path, keys: list[object]
) -> None:
    before = files_of(node.path)
    with pytest.raises((NoKey, WrongKey)) as caught:
        restore(archive, LocalSettings(node.path, keys))  # type: ignore[arg-type]
    assert caught.value.exit_code == 8
    assert files_of(node.path) == before


@pytest.mark.parametrize("at", [0.1, 0.5, 0.99])
def test_damaged_archive_changes_nothing(node: StoppedNode, archive: Path, at: float) -> None:
    data = bytearray(archive.read_bytes())
    data[int(len(data) * at)] ^= 1
    archive.write_bytes(data)
    before = files_of(node.path)
    with pytest.raises((Damaged, NotAnArchive)):
        restore(archive, node.local())
    assert files_of(node.path) == before


def test_undecryptable_secret_in_the_archive_changes_nothing(
    node: StoppedNode, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    foreign = Keyring.create().seal("foreign", b"x")
    node.write(PutSecret("foreign", foreign, {}, None))
    monkeypatch.setattr(save, "make_secret_check", lambda _keyring: lambda _name, _row: None)
    archive = node.save(tmp_path / "snap.tar.gz")
    before = files_of(node.path)
    with pytest.raises(WrongKey, match="secret foreign"):
        restore(archive, node.local())
    assert files_of(node.path) == before


def test_directory_in_use_is_busy(node: StoppedNode, archive: Path) -> None:
    folder = DataDirectory.open_existing(node.path)
    with pytest.raises(Busy, match="is in use by"):
        restore(archive, node.local())
    folder.close()
