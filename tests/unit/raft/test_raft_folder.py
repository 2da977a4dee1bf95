"""The data folder: whose it is, which generation counts, what is put away, what is refused."""

from __future__ import annotations

import os
from pathlib import Path
from typing import TYPE_CHECKING

import pytest
from folders import ME, founded, opened, reopened

from heroctl_core.errors import (
    Busy,
    Damaged,
    FileFault,
    HeroctlError,
    UnsupportedVersion,
    UsageError,
)
from heroctl_core.raft.datadir.directory import DataDirectory
from heroctl_core.raft.datadir.identity import read_json, write_json

if TYPE_CHECKING:
    pass


def change_json(path: Path, **values: object) -> None:
    write_json(path, {**read_json(path), **values})


# -- who it is


def test_new_folder_gets_an_identity(tmp_path: Path) -> None:
    """A folder is made with its parents, empty of generations, and keeps its member id."""
    folder = opened(tmp_path / "deep" / "data")
    assert len(folder.member_id) == 32
    assert (folder.header, folder.identity.cluster_id) == (None, None)
    assert (folder.path.stat().st_mode & 0o777) == 0o700
    again = reopened(folder)
    assert again.identity == folder.identity
    again.close()


def test_two_folders_are_two_members(tmp_path: Path) -> None:
    """The member id is random: a wiped folder is another member."""
    first, second = opened(tmp_path / "a"), opened(tmp_path / "b")
    assert first.member_id != second.member_id
    first.close()
    second.close()


def test_node_may_be_renamed_but_not_moved_to_another_cluster(tmp_path: Path) -> None:
    """The node's name is an attribute; the cluster's name is a guard."""
    folder = founded(tmp_path / "data")
    folder.close()
    renamed = opened(folder.path, name="node-9")
    assert (renamed.identity.node_name, renamed.member_id) == ("node-9", folder.member_id)
    renamed.close()
    with pytest.raises(UsageError, match="belongs to cluster 'prod', not 'staging'"):
        opened(folder.path, cluster="staging")


def test_one_process_at_a_time(tmp_path: Path) -> None:
    """A folder that is open is Busy, and free after close."""
    folder = opened(tmp_path / "data")
    with pytest.raises(Busy, match="is in use by"):
        opened(folder.path)
    reopened(folder).close()


# -- paths that users give


def test_path_of_a_file(tmp_path: Path) -> None:
    """A file in place of the folder is refused and stays."""
    path = tmp_path / "data"
    path.write_text("mine")
    with pytest.raises(UsageError, match="data is not a directory"):
        opened(path)
    assert path.read_text() == "mine"


@pytest.mark.parametrize("content", ["letters.txt", "lock.txt", ".git"])
def test_folder_of_somebody_else(tmp_path: Path, content: str) -> None:
    """A folder with foreign files is refused and left as it is: not even our lock stays in it."""
    (tmp_path / content).write_text("x")
    with pytest.raises(UsageError, match=f"not a HeroCtl data directory: it contains {content}"):
        opened(tmp_path)
    assert [p.name for p in tmp_path.iterdir()] == [content]


def test_nobody_else_looks_into_a_generation(tmp_path: Path) -> None:
    """Every folder that is made has mode 0700, whatever the umask and the data folder's mode."""
    tmp_path.chmod(0o755)
    before = os.umask(0)
    try:
        founded(tmp_path).close()
    finally:
        os.umask(before)
    modes = {p.relative_to(tmp_path): p.stat().st_mode & 0o777 for p in tmp_path.rglob("*")}
    assert len(modes) > 8
    assert {name: oct(mode) for name, mode in modes.items() if mode & 0o077} == {}


def test_empty_mount_point(tmp_path: Path) -> None:
    """What a new file system has in it is no reason to refuse."""
    (tmp_path / "lost+found").mkdir()
    folder = opened(tmp_path)
    assert folder.header is None and (tmp_path / "node.json").is_file()
    folder.close()


def test_folder_that_cannot_be_made(tmp_path: Path) -> None:
    """A path below a file, or that nobody can make, is an error that names it."""
    (tmp_path / "file").write_text("x")
    with pytest.raises(HeroctlError, match="data"):
        opened(tmp_path / "file" / "data")
    with pytest.raises(FileFault, match="/proc/heroctl"):
        opened(Path("/proc/heroctl/data"))


def test_open_existing_makes_nothing(tmp_path: Path) -> None:
    """Offline commands on a wrong path say so and leave no folder behind."""
    for path in (tmp_path / "nowhere", tmp_path):
        with pytest.raises(UsageError, match="is not a HeroCtl data directory"):
            DataDirectory.open_existing(path)
    assert list(tmp_path.iterdir()) == []


# -- generations


def test_first_generation(tmp_path: Path) -> None:
    """Founding makes generation 1 with its log, and node.json names the cluster."""
    folder = reopened(founded(tmp_path / "data"))
    assert folder.header is not None
    assert folder.header.generation == 1
    assert folder.header.members.voters == set(ME)
    assert folder.identity.cluster_id == folder.header.cluster_id
    assert {path.name for path in folder.generation_directory.iterdir()} == {
        "dumps",
        "header.json",
        "log",
    }
    folder.close()


def test_joining_takes_over_the_header(tmp_path: Path) -> None:
    """A node that joins has the same cluster, lineage and first members, and a log of its own."""
    host, joiner = founded(tmp_path / "host"), opened(tmp_path / "joiner")
    assert host.header is not None
    joiner.adopt_generation(host.header.to_value())
    again = reopened(joiner)
    assert again.header is not None
    assert again.header.origin == "join"
    assert (again.header.lineage, again.header.cluster_id) == (
        host.header.lineage,
        host.header.cluster_id,
    )
    host.close()
    again.close()


def test_lost_current_is_not_an_empty_folder(tmp_path: Path) -> None:
    """A node that belonged to a cluster never starts as new because CURRENT is gone."""
    folder = founded(tmp_path / "data")
    (folder.path / "CURRENT").unlink()
    folder.close()
    with pytest.raises(Damaged, match="CURRENT is missing, but this node belongs to a cluster"):
        opened(folder.path)


def test_lost_identity_is_not_an_empty_folder(tmp_path: Path) -> None:
    """Without node.json a folder with a generation is refused: nobody knows whose it is."""
    folder = founded(tmp_path / "data")
    (folder.path / "node.json").unlink()
    folder.close()
    with pytest.raises(
        Damaged, match=r"node\.json is missing, but the data directory contains Raft data"
    ):
        opened(folder.path)


def test_generations_alone_are_not_an_empty_folder(tmp_path: Path) -> None:
    """Without node.json and CURRENT the generations are still data: nothing starts beside them."""
    folder = founded(tmp_path / "data")
    kept = folder.generation_directory / "header.json"
    for name in ("node.json", "CURRENT"):
        (folder.path / name).unlink()
    folder.close()
    with pytest.raises(
        Damaged, match=r"node\.json is missing, but the data directory contains Raft data"
    ):
        opened(folder.path)
    assert kept.exists()
    assert not (folder.path / "node.json").exists()


@pytest.mark.parametrize(
    ("text", "words"),
    [
        *(
            (text, "does not contain the name")
            for text in ("", "../../etc", "a/b", "..", ".", "\n")
        ),
        *((text, "does not contain the name") for text in ("\xff", "1", "1-", "-ab", "1-a\x1b[2J")),
        ("1-unknown", "header.json is missing"),
    ],
)
def test_current_that_names_nothing(tmp_path: Path, text: str, words: str) -> None:
    """CURRENT holds the name of a generation beside it, nothing else."""
    folder = founded(tmp_path / "data")
    (folder.path / "CURRENT").write_text(text)
    folder.close()
    with pytest.raises(Damaged, match=words):
        opened(folder.path)


def test_header_under_another_name(tmp_path: Path) -> None:
    """A generation's folder that was renamed does not pass for another one."""
    folder = founded(tmp_path / "data")
    folder.generation_directory.rename(folder.generations / "7-other")
    (folder.path / "CURRENT").write_text("7-other\n")
    folder.close()
    with pytest.raises(Damaged, match="CURRENT names 7-other"):
        opened(folder.path)


@pytest.mark.parametrize("file", ["node.json", "header.json"])
def test_newer_format(tmp_path: Path, file: str) -> None:
    """A folder of a newer release is refused with both numbers."""
    folder = founded(tmp_path / "data")
    place = folder.path if file == "node.json" else folder.generation_directory
    change_json(place / file, format=2)
    folder.close()
    with pytest.raises(UnsupportedVersion, match="has format 2, this release reads up to 1"):
        opened(folder.path)


@pytest.mark.parametrize("file", ["node.json", "header.json"])
@pytest.mark.parametrize("text", ["", "{", "[]", "{}", '{"format": 1}', "\x00\x01"])
def test_damaged_json(tmp_path: Path, file: str, text: str) -> None:
    """A file that is cut or overwritten is named."""
    folder = founded(tmp_path / "data")
    place = folder.path if file == "node.json" else folder.generation_directory
    (place / file).write_text(text)
    folder.close()
    with pytest.raises(Damaged, match=file):
        opened(folder.path)


def test_copied_folder_with_other_rights_opens(tmp_path: Path) -> None:
    """Nothing secret is in these files: a copy made with cp is no reason to refuse."""
    folder = founded(tmp_path / "data")
    (folder.path / "node.json").chmod(0o644)
    (folder.generation_directory / "header.json").chmod(0o644)
    again = reopened(folder)
    assert (again.member_id, again.header) == (folder.member_id, folder.header)
    again.close()
