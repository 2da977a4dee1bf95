"""Restores that are refused: with which words, and the folder stays as it is."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path

import pytest
from restores import LATER, PLAIN, files_of, nobody, planned, restore
from stopped_nodes import CLUSTER, KEY, OTHER_KEY, StoppedNode, rows

from heroctl_core.backup import save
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
from heroctl_core.node import offline
from heroctl_core.node.offline import LocalSettings
from heroctl_core.raft.datadir.directory import DataDirectory
from heroctl_core.recovery.facts import ProbedPeer, RestoreOptions
from heroctl_core.state.commands import PutSecret


def test_a_plan_for_an_empty_folder_is_not_executed_in_a_full_one(
    archive: Path, tmp_path: Path
) -> None:
    """While the operator thinks, another restore or a first start may have filled it: what that
    would lose was never shown."""
    local = LocalSettings(tmp_path / "new", [KEY])
    with offline.open_restore(archive, local, PLAIN, probe=nobody, clock=LATER) as opened:
        restore(archive, local)
        before = files_of(local.data_dir)
        with pytest.raises(RecoveryError, match="was empty when the restore was planned"):
            opened.execute()
    assert files_of(local.data_dir) == before
    assert restore(archive, local).plan.generation == 3


def test_a_bad_place_is_refused_before_the_operator_is_asked(archive: Path, tmp_path: Path) -> None:
    """A dry run says so too: no folder at all, a link that leads nowhere, a file on the way."""
    file, loop = tmp_path / "file", tmp_path / "loop"
    file.write_text("x")
    loop.symlink_to(loop)
    for path in (file, loop):
        with pytest.raises((UsageError, FileFault), match=path.name):
            planned(archive, LocalSettings(path, [KEY]))


@pytest.mark.parametrize("name", ["CURRENT", "node.json", "lock", "generations/x", "spool/x"])
def test_no_archive_is_saved_among_the_nodes_files(node: StoppedNode, name: str) -> None:
    """Not with `overwrite` either, nor by another way to the folder; backups/ is for archives."""
    before = files_of(node.path)
    way = node.path.parent / "way"
    way.symlink_to(node.path)
    for folder in (node.path, way):
        with pytest.raises(UsageError, match="inside the node's data directory"):
            offline.save(node.local(), folder / name, overwrite=True)
    assert files_of(node.path) == before
    offline.save(node.local(), node.path / "backups" / "mine.tar.gz")


def test_a_refused_folder_is_left_as_it_is(archive: Path, tmp_path: Path) -> None:
    """A folder with other people's files is refused before anything of ours is in it."""
    path = tmp_path / "home"
    path.mkdir()
    (path / "letters.txt").write_text("x")
    with pytest.raises(UsageError, match="is not empty and is not a HeroCtl data directory"):
        restore(archive, LocalSettings(path, [KEY]))
    assert [p.name for p in path.iterdir()] == ["letters.txt"]


def test_live_peers_are_asked_and_respected(node: StoppedNode, archive: Path) -> None:
    """Everybody whom the folder or the configuration knows is asked; a quorum stops everything."""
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


def test_foreign_archive(node: StoppedNode, tmp_path: Path) -> None:
    """An archive of another cluster needs its id typed, as the error says; the name, which both
    have, is not enough. The folder then takes the id."""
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


def test_suspect_folder_is_not_restored_into(node: StoppedNode, archive: Path) -> None:
    """After a failed fsync nothing is written to that disk before a reboot."""
    folder = DataDirectory.open_existing(node.path)
    folder.mark_suspect("Input/output error")
    folder.close()
    with pytest.raises(NodeFault, match="may be inconsistent after a failed write"):
        restore(archive, node.local())
    assert len(list((node.path / "generations").iterdir())) == 1


@pytest.mark.parametrize("keys", [[], [OTHER_KEY]], ids=["none", "another"])
def test_without_the_key(node: StoppedNode, archive: Path, keys: list[object]) -> None:
    """An archive that no key opens is refused before anything is changed."""
    before = files_of(node.path)
    with pytest.raises((NoKey, WrongKey)) as caught:
        restore(archive, LocalSettings(node.path, keys))  # type: ignore[arg-type]
    assert caught.value.exit_code == 8
    assert files_of(node.path) == before


@pytest.mark.parametrize("at", [0.1, 0.5, 0.99])
def test_damaged_archive(node: StoppedNode, archive: Path, at: float) -> None:
    """A flipped bit anywhere stops the restore before anything is changed."""
    data = bytearray(archive.read_bytes())
    data[int(len(data) * at)] ^= 1
    archive.write_bytes(data)
    before = files_of(node.path)
    with pytest.raises((Damaged, NotAnArchive)):
        restore(archive, node.local())
    assert files_of(node.path) == before


def test_a_secret_that_the_archives_keyring_does_not_open(
    node: StoppedNode, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Found before anything is changed, also in the archive of a program that did not look."""
    foreign = Keyring.create().seal("foreign", b"x")
    node.write(PutSecret("foreign", foreign, {}, None))
    monkeypatch.setattr(save, "make_secret_check", lambda _keyring: lambda _name, _row: None)
    archive = node.save(tmp_path / "snap.tar.gz")
    before = files_of(node.path)
    with pytest.raises(WrongKey, match="secret foreign"):
        restore(archive, node.local())
    assert files_of(node.path) == before


def test_folder_in_use(node: StoppedNode, archive: Path) -> None:
    """A running node keeps its folder: the restore is Busy and names it."""
    folder = DataDirectory.open_existing(node.path)
    with pytest.raises(Busy, match="is in use by"):
        restore(archive, node.local())
    folder.close()
