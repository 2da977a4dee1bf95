"""Tests for the identity, generations and validation of a data directory."""

from __future__ import annotations

import os
from contextlib import closing
from pathlib import Path
from typing import TYPE_CHECKING

import pytest

from heroctl_core.base.files.safety_copies import KEPT_COPIES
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
from tests.harness.raft.data_directories import ME, founded, opened, reopened

if TYPE_CHECKING:
    pass


def change_json(path: Path, **values: object) -> None:
    write_json(path, {**read_json(path), **values})


# Identity


def test_new_directory_gets_a_persistent_identity(tmp_path: Path) -> None:
    folder = opened(tmp_path / "deep" / "data")
    assert len(folder.member_id) == 32
    assert (folder.header, folder.identity.cluster_id) == (None, None)
    assert (folder.path.stat().st_mode & 0o777) == 0o700
    again = reopened(folder)
    assert again.identity == folder.identity
    again.close()


def test_two_directories_have_different_member_ids(tmp_path: Path) -> None:
    first = opened(tmp_path / "a")
    second = opened(tmp_path / "b")
    assert first.member_id != second.member_id
    first.close()
    second.close()


def test_node_can_be_renamed_but_not_moved_to_another_cluster(tmp_path: Path) -> None:
    folder = founded(tmp_path / "data")
    folder.close()
    renamed = opened(folder.path, name="node-9")
    assert (renamed.identity.node_name, renamed.member_id) == ("node-9", folder.member_id)
    renamed.close()
    with pytest.raises(UsageError, match="belongs to cluster 'prod', not 'staging'"):
        opened(folder.path, cluster="staging")


def test_unclaimed_directory_takes_the_configured_cluster_name(tmp_path: Path) -> None:
    first = opened(tmp_path / "data", cluster="heroctl")
    first.close()
    second = opened(first.path, cluster="prod")
    second.close()
    assert read_json(first.path / "node.json")["cluster_name"] == "prod"
    assert second.member_id == first.member_id  # A founder may already have listed this id.


@pytest.mark.parametrize("marker", ["join", "left"])
def test_marker_binds_the_cluster_name_without_a_generation(tmp_path: Path, marker: str) -> None:
    folder = opened(tmp_path / "data")
    folder.write_marker(marker, {"member_id": "b" * 32})
    folder.close()
    with pytest.raises(UsageError, match="belongs to cluster 'prod', not 'staging'"):
        opened(folder.path, cluster="staging")


def test_open_directory_is_locked(tmp_path: Path) -> None:
    folder = opened(tmp_path / "data")
    with pytest.raises(Busy, match="is in use by"):
        opened(folder.path)
    reopened(folder).close()


# Paths supplied by users


def test_file_in_place_of_the_directory_is_rejected(tmp_path: Path) -> None:
    path = tmp_path / "data"
    path.write_text("mine")
    with pytest.raises(UsageError, match="data is not a directory"):
        opened(path)
    assert path.read_text() == "mine"


@pytest.mark.parametrize("content", ["letters.txt", "lock.txt", ".git"])
def test_directory_with_foreign_files_is_rejected_untouched(tmp_path: Path, content: str) -> None:
    (tmp_path / content).write_text("x")
    with pytest.raises(UsageError, match=f"not a HeroCtl data directory: it contains {content}"):
        opened(tmp_path)
    assert [p.name for p in tmp_path.iterdir()] == [content]


def test_created_files_are_private_regardless_of_umask(tmp_path: Path) -> None:
    tmp_path.chmod(0o755)
    before = os.umask(0)
    try:
        founded(tmp_path).close()
    finally:
        os.umask(before)
    modes = {p.relative_to(tmp_path): p.stat().st_mode & 0o777 for p in tmp_path.rglob("*")}
    assert len(modes) > 8
    assert {name: oct(mode) for name, mode in modes.items() if mode & 0o077} == {}


def test_lost_and_found_directory_is_tolerated(tmp_path: Path) -> None:
    (tmp_path / "lost+found").mkdir()
    folder = opened(tmp_path)
    assert folder.header is None and (tmp_path / "node.json").is_file()
    folder.close()


def test_file_of_the_macos_finder_is_tolerated(tmp_path: Path) -> None:
    (tmp_path / ".DS_Store").touch()
    opened(tmp_path).close()
    assert (tmp_path / "node.json").is_file()


def test_file_of_the_macos_finder_is_not_an_old_generation(tmp_path: Path) -> None:
    with closing(founded(tmp_path)) as directory:
        for number in range(KEPT_COPIES):
            (directory.generations / f"{number}-retired").mkdir()
        finder_file = directory.generations / ".DS_Store"
        finder_file.touch()
        os.utime(finder_file, (0, 0))
        directory.recover_and_clean_up()
    assert finder_file.exists()


def test_uncreatable_directory_is_named_in_the_error(tmp_path: Path) -> None:
    (tmp_path / "file").write_text("x")
    with pytest.raises(HeroctlError, match="data"):
        opened(tmp_path / "file" / "data")
    with pytest.raises(FileFault, match="/proc/heroctl"):
        opened(Path("/proc/heroctl/data"))


def test_open_existing_creates_nothing(tmp_path: Path) -> None:
    for path in (tmp_path / "nowhere", tmp_path):
        with pytest.raises(UsageError, match="is not a HeroCtl data directory"):
            DataDirectory.open_existing(path)
    assert list(tmp_path.iterdir()) == []


# Generations


def test_bootstrap_creates_generation_1(tmp_path: Path) -> None:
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


def test_joining_adopts_the_header(tmp_path: Path) -> None:
    host = founded(tmp_path / "host")
    joiner = opened(tmp_path / "joiner")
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


def test_missing_current_file_is_damage(tmp_path: Path) -> None:
    folder = founded(tmp_path / "data")
    (folder.path / "CURRENT").unlink()
    folder.close()
    with pytest.raises(Damaged, match="CURRENT is missing, but this node belongs to a cluster"):
        opened(folder.path)


def test_missing_identity_file_is_damage(tmp_path: Path) -> None:
    folder = founded(tmp_path / "data")
    (folder.path / "node.json").unlink()
    folder.close()
    with pytest.raises(
        Damaged, match=r"node\.json is missing, but the data directory contains Raft data"
    ):
        opened(folder.path)


def test_generations_without_identity_and_current_are_damage(tmp_path: Path) -> None:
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
def test_invalid_current_file_is_damage(tmp_path: Path, text: str, words: str) -> None:
    folder = founded(tmp_path / "data")
    (folder.path / "CURRENT").write_text(text)
    folder.close()
    with pytest.raises(Damaged, match=words):
        opened(folder.path)


def test_renamed_generation_directory_is_damage(tmp_path: Path) -> None:
    folder = founded(tmp_path / "data")
    folder.generation_directory.rename(folder.generations / "7-other")
    (folder.path / "CURRENT").write_text("7-other\n")
    folder.close()
    with pytest.raises(Damaged, match="CURRENT names 7-other"):
        opened(folder.path)


@pytest.mark.parametrize("file", ["node.json", "header.json"])
def test_newer_format_is_rejected(tmp_path: Path, file: str) -> None:
    folder = founded(tmp_path / "data")
    place = folder.path if file == "node.json" else folder.generation_directory
    change_json(place / file, format=2)
    folder.close()
    with pytest.raises(UnsupportedVersion, match="has format 2, this release reads up to 1"):
        opened(folder.path)


@pytest.mark.parametrize("file", ["node.json", "header.json"])
@pytest.mark.parametrize("text", ["", "{", "[]", "{}", '{"format": 1}', "\x00\x01"])
def test_damaged_json_file_is_named(tmp_path: Path, file: str, text: str) -> None:
    folder = founded(tmp_path / "data")
    place = folder.path if file == "node.json" else folder.generation_directory
    (place / file).write_text(text)
    folder.close()
    with pytest.raises(Damaged, match=file):
        opened(folder.path)


def test_copied_directory_with_wider_permissions_opens(tmp_path: Path) -> None:
    """These files contain no secrets."""
    folder = founded(tmp_path / "data")
    (folder.path / "node.json").chmod(0o644)
    (folder.generation_directory / "header.json").chmod(0o644)
    again = reopened(folder)
    assert (again.member_id, again.header) == (folder.member_id, folder.header)
    again.close()
