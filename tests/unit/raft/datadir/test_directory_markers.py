"""Tests for quarantine, marker files and retention in the data directory."""

from __future__ import annotations

import os
import shutil
import time
from dataclasses import replace
from pathlib import Path

import pytest

from heroctl_core.base import portable
from heroctl_core.errors import NodeFault
from heroctl_core.raft.datadir.directory import DataDirectory
from heroctl_core.raft.interface import Generation
from tests.harness.injectors.crashes import DirectorySyncs
from tests.harness.raft.data_directories import ME, founded, opened, reopened

DAY_S = 24 * 3600


def set_left(folder: DataDirectory) -> None:
    left = {"generation": 2, "restore_id": "newer", "member_id": folder.member_id}
    folder.write_marker("left", left)


# Leaving a generation


def test_quarantine_gives_the_node_a_new_member_id(tmp_path: Path) -> None:
    folder = founded(tmp_path / "data")
    name = folder.generation_directory.name
    old_id = folder.member_id
    set_left(folder)
    path = folder.quarantine_generation()
    assert path == folder.path / "quarantine" / f"{name}-1"
    assert (path / "header.json").exists()
    again = reopened(folder)
    assert (again.header, again.identity.cluster_id) == (None, None)
    assert again.member_id == folder.member_id != old_id
    assert again.get_own_departures() == ((old_id, "newer"),)
    again.close()


def test_directory_entries_are_synced_before_current_changes(
    tmp_path: Path, names: DirectorySyncs
) -> None:
    """After a power cut, CURRENT must exist exactly when its generation does."""
    folder = opened(tmp_path / "data")
    names.unsynced.clear()
    folder.bootstrap_cluster("prod", ME)
    folder.quarantine_generation()
    assert names.at_current == [set(), set()]
    assert names.unsynced == set()
    folder.close()


def test_quarantine_never_overwrites(tmp_path: Path) -> None:
    folder = founded(tmp_path / "data")
    name = folder.generation_directory.name
    (folder.path / "quarantine" / f"{name}-1").mkdir()
    set_left(folder)
    assert folder.quarantine_generation().name == f"{name}-2"
    folder.close()


# Marker files


def test_markers_are_durable_and_can_be_cleared(tmp_path: Path) -> None:
    folder = founded(tmp_path / "data")
    folder.write_marker("frozen", {"reason": "forced bootstrap"})
    again = reopened(folder)
    mark = again.read_marker("frozen")
    assert mark is not None
    assert mark["reason"] == "forced bootstrap"
    again.clear_marker("frozen")
    last = reopened(again)
    assert last.read_marker("frozen") is None
    last.close()


def test_marker_of_another_generation_is_ignored(tmp_path: Path) -> None:
    folder = founded(tmp_path / "data")
    for name in ("frozen", "contested"):
        folder.write_marker(name, {"reason": "then"})
    header = folder.header
    assert header is not None
    later = replace(header, lineage=(*header.lineage, Generation(2, "later")))
    path = folder.generations / later.directory_name
    path.mkdir()
    folder.write_header(path, later)
    folder.make_current(later)
    again = reopened(folder)
    assert (again.read_marker("frozen"), again.read_marker("contested")) == (None, None)
    again.close()


def test_directory_is_refused_after_failed_fsync_until_reboot(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    folder = founded(tmp_path / "data")
    folder.record_failed_disk_write("fsync: Input/output error")
    folder.close()
    for _ in range(2):
        with pytest.raises(
            NodeFault, match="may be inconsistent after a failed write: fsync: Input"
        ) as caught:
            opened(folder.path)
        assert "reboot" in str(caught.value.hint)
    monkeypatch.setattr(portable, "read_boot_id", lambda: "another boot")
    again = opened(folder.path)
    assert again.read_marker("suspect") is None
    again.close()


def test_only_parent_voters_that_left_for_this_generation_count(tmp_path: Path) -> None:
    folder = founded(tmp_path / "data")
    assert folder.header is not None
    value = folder.header.to_value()
    voters = {c * 32: {"name": c, "address": "", "voter": True} for c in "bcd"}
    parent = {"voters": voters, "last_term": 1, "last_index": 9}
    folder.adopt_generation({**value, "lineage": [[1, "x"], [2, "mine"]], "parent": parent})
    folder.record_departures((("b" * 32, "mine"), ("c" * 32, "other"), ("z" * 32, "mine")))
    again = reopened(folder)
    assert again.header is not None
    assert again.get_departed_parent_voters() & again.header.parent_voters == {"b" * 32}
    again.close()


# Retention


def test_spool_is_emptied_at_startup(tmp_path: Path) -> None:
    folder = opened(tmp_path / "data")
    (folder.spool / "half").mkdir()
    (folder.spool / "half" / "file").write_text("x")
    again = reopened(folder)
    assert list(again.spool.iterdir()) == []
    shutil.rmtree(again.spool)
    reopened(again).close()


def test_partial_backup_is_removed_at_startup(tmp_path: Path) -> None:
    """The rerun uses another name, so nothing would ever replace it."""
    folder = opened(tmp_path / "data")
    for name in ("a.tar.gz", "b.tar.gz.partial"):
        (folder.backups / name).write_text("x")
    again = reopened(folder)
    assert [path.name for path in again.backups.iterdir()] == ["a.tar.gz"]
    again.close()


@pytest.mark.parametrize(
    ("ages_d", "kept"),
    [
        ([1, 2, 3, 4, 5], 5),
        ([8, 9, 10], 3),
        ([8, 9, 10, 11, 12], 3),
        ([1, 2, 3, 4, 8], 4),
    ],
)
@pytest.mark.parametrize("where", ["generations", "quarantine"])
def test_newest_three_and_last_seven_days_are_kept(
    tmp_path: Path, where: str, ages_d: list[int], kept: int
) -> None:
    folder = founded(tmp_path / "data")
    for age in ages_d:
        path = folder.path / where / f"0-{age}"
        path.mkdir()
        os.utime(path, (time.time() - age * DAY_S,) * 2)
    again = reopened(folder)
    left = {path.name for path in (again.path / where).iterdir()}
    assert left - {again.generation_directory.name} == {f"0-{age}" for age in ages_d[:kept]}
    again.close()


def test_replaced_generation_ages_from_its_replacement(tmp_path: Path) -> None:
    folder = founded(tmp_path / "data")
    assert folder.header is not None
    old = folder.generation_directory
    os.utime(old, (0, 0))
    for age in (8, 9, 10):
        (folder.generations / f"0-{age}").mkdir()
    folder.adopt_generation({**folder.header.to_value(), "lineage": [[1, "x"], [2, "y"]]})
    again = reopened(folder)
    assert old.exists()
    again.close()


def test_quarantined_generation_ages_from_its_quarantine(tmp_path: Path) -> None:
    folder = founded(tmp_path / "data")
    os.utime(folder.generation_directory, (0, 0))
    for age in (8, 9, 10):
        path = folder.path / "quarantine" / f"0-{age}"
        path.mkdir()
    set_left(folder)
    put_away = folder.quarantine_generation()
    again = reopened(folder)
    assert put_away.exists()
    again.close()
