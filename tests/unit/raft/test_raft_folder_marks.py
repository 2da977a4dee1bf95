"""The data folder over time: leaving, what is noted in it, what is put away and for how long."""

from __future__ import annotations

import os
import shutil
import time
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING

import pytest
from folders import ME, founded, opened, reopened

from heroctl_core.errors import NodeFault
from heroctl_core.raft.datadir import directory as folder_module
from heroctl_core.raft.datadir.directory import DataDirectory
from heroctl_core.raft.interface import Generation

if TYPE_CHECKING:
    from conftest import Names

DAY_S = 24 * 3600


def set_left(folder: DataDirectory) -> None:
    left = {"generation": 2, "restore_id": "newer", "member_id": folder.member_id}
    folder.write_marker("left", left)


# -- leaving


def test_quarantine_makes_a_new_member(tmp_path: Path) -> None:
    """The whole generation is put away by one rename; the folder is empty under a new id."""
    folder = founded(tmp_path / "data")
    name, old_id = folder.generation_directory.name, folder.member_id
    set_left(folder)
    path = folder.quarantine_generation()
    assert path == folder.path / "quarantine" / f"{name}-1"
    assert (path / "header.json").exists()
    again = reopened(folder)
    assert (again.header, again.identity.cluster_id) == (None, None)
    assert again.member_id == folder.member_id != old_id
    assert again.get_own_departures() == ((old_id, "newer"),)
    again.close()


def test_names_are_durable_before_current_changes(tmp_path: Path, names: Names) -> None:
    """Whatever a power cut undoes, CURRENT never names a generation that is not there, and is
    never gone while its generation is still in place."""
    folder = opened(tmp_path / "data")
    names.unsynced.clear()
    folder.bootstrap_cluster("prod", ME)
    folder.quarantine_generation()
    assert names.at_current == [set(), set()]
    assert names.unsynced == set()
    folder.close()


def test_quarantine_never_overwrites(tmp_path: Path) -> None:
    """A second generation of the same name gets the next counter."""
    folder = founded(tmp_path / "data")
    name = folder.generation_directory.name
    (folder.path / "quarantine" / f"{name}-1").mkdir()
    set_left(folder)
    assert folder.quarantine_generation().name == f"{name}-2"
    folder.close()


# -- marks


def test_marks_are_durable_and_can_be_cleared(tmp_path: Path) -> None:
    """A mark outlives the process that set it."""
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


def test_a_mark_of_another_generation_does_not_count(tmp_path: Path) -> None:
    """A folder that was restored beside a frozen or contested node is neither."""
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


def test_suspect_folder_waits_for_a_reboot(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """After a failed fsync the node does not start in the same boot; in the next one it does, and
    the mark is gone."""
    folder = founded(tmp_path / "data")
    folder.mark_suspect("fsync: Input/output error")
    folder.close()
    for _ in range(2):
        with pytest.raises(
            NodeFault, match="may be inconsistent after a failed write: fsync: Input"
        ) as caught:
            opened(folder.path)
        assert "reboot" in str(caught.value.hint)
    monkeypatch.setattr(folder_module, "_read_boot_id", lambda: "another boot")
    again = opened(folder.path)
    assert again.read_marker("suspect") is None
    again.close()


def test_who_left_the_parent_is_remembered(tmp_path: Path) -> None:
    """Only voters of the parent that left for this very generation count."""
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


# -- what is kept


def test_spool_is_emptied_at_start(tmp_path: Path) -> None:
    """Files under way at the time of a crash are nobody's."""
    folder = opened(tmp_path / "data")
    (folder.spool / "half").mkdir()
    (folder.spool / "half" / "file").write_text("x")
    again = reopened(folder)
    assert list(again.spool.iterdir()) == []
    shutil.rmtree(again.spool)
    reopened(again).close()


def test_half_a_backup_is_removed_at_start(tmp_path: Path) -> None:
    """Its run begins anew, under another name: nothing would ever replace it."""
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
def test_old_ones_are_kept_long_enough(
    tmp_path: Path, where: str, ages_d: list[int], kept: int
) -> None:
    """At least three, and all of the last seven days; the newest first."""
    folder = founded(tmp_path / "data")
    for age in ages_d:
        path = folder.path / where / f"0-{age}"
        path.mkdir()
        os.utime(path, (time.time() - age * DAY_S,) * 2)
    again = reopened(folder)
    left = {path.name for path in (again.path / where).iterdir()}
    assert left - {again.generation_directory.name} == {f"0-{age}" for age in ages_d[:kept]}
    again.close()


def test_replaced_generation_counts_from_its_replacement(tmp_path: Path) -> None:
    """A generation that a restore replaced is young again: it was current a moment ago."""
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


def test_time_counts_from_when_it_was_put_away(tmp_path: Path) -> None:
    """A generation that served for a year is kept for seven days after it was left."""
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
