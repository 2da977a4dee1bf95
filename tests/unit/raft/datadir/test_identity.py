"""Tests for the checksums of small JSON files."""

from __future__ import annotations

import json
import shutil
from collections.abc import Iterator, Sequence
from pathlib import Path

import pytest

from heroctl_core.errors import Damaged
from heroctl_core.raft.datadir.directory import DataDirectory
from heroctl_core.raft.datadir.identity import read_json, write_json
from tests.harness.example_counts import sample_cases

VALUE = {"name": "node-1 ä", "lineage": [[1, "a"], [2, "b"]], "of": None, "share": 0.1}


@pytest.fixture
def file(tmp_path: Path) -> Path:
    path = tmp_path / "mark.json"
    write_json(path, VALUE)
    return path


@pytest.fixture(scope="module")
def folder(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Create a data directory with three voters, a marker and a receipt."""
    path = tmp_path_factory.mktemp("folder") / "data"
    opened = DataDirectory.open(path, node_name="node-1", cluster_name="prod")
    opened.bootstrap_cluster("prod", {c * 32: (f"node-{c}", f"127.0.0.1:710{c}") for c in "123"})
    opened.write_marker("left", {"generation": 2, "restore_id": "ab", "member_id": "other"})
    write_json(path / "receipt.json", {"generation": 1, "restore_id": "ab", "forced": True})
    opened.close()
    return path


def flip_each_bit(path: Path, positions: Sequence[int] = ()) -> Iterator[tuple[int, int]]:
    """Flip each bit of the bytes at `positions` (default: all) in turn, then restore it."""
    whole = path.read_bytes()
    for at in positions or range(len(whole)):
        for bit in range(8):
            flipped = bytearray(whole)
            flipped[at] ^= 1 << bit
            path.write_bytes(flipped)
            yield at, bit
    path.write_bytes(whole)


@pytest.mark.parametrize(
    "name", ["node.json", "generations/*/header.json", "left.json", "receipt.json"]
)
def test_every_flipped_bit_is_detected(folder: Path, name: str, tmp_path: Path) -> None:
    (source,) = folder.glob(name)
    path = tmp_path / source.name
    shutil.copy(source, path)
    unnoticed = []
    for place in flip_each_bit(path, sample_cases(range(path.stat().st_size))):
        try:
            read_json(path)
        except Damaged as error:
            assert str(path) in error.message
            assert error.hint is not None and "restore a snapshot" in error.hint
        else:
            unnoticed.append(place)
    assert unnoticed == []
    assert read_json(path) == read_json(source)


def test_directory_with_a_flipped_bit_does_not_open(folder: Path) -> None:
    for name in ("node.json", "generations/*/header.json"):
        (path,) = folder.glob(name)
        at, _bit = next(
            (at, bit)
            for at, bit in flip_each_bit(path)
            if bit == 0 and path.read_bytes()[at] == ord("0")
        )
        whole = bytearray(path.read_bytes())
        with pytest.raises(Damaged, match=path.name):
            DataDirectory.open(folder, node_name="node-1", cluster_name="prod")
        with pytest.raises(Damaged, match=path.name):
            DataDirectory.open_existing(folder)
        whole[at] ^= 1
        path.write_bytes(whole)
    DataDirectory.open_existing(folder).close()


def test_value_round_trips_without_the_checksum_keys(file: Path) -> None:
    assert read_json(file) == VALUE
    write_json(file, read_json(file))
    assert read_json(file) == VALUE


def test_file_without_a_checksum_is_read(file: Path) -> None:
    """Older releases wrote none."""
    for indent in (None, 1, 2):
        file.write_text(json.dumps(VALUE, indent=indent))
        assert read_json(file) == VALUE


def test_checksum_only_adds_two_keys(file: Path) -> None:
    """An older release can therefore read the file."""
    value = json.loads(file.read_text())
    assert {key: value[key] for key in VALUE} == VALUE
    assert set(value) - set(VALUE) == {"sha256", "sha256_of"}


@pytest.mark.parametrize("gone", ["sha256", "sha256_of"])
def test_one_missing_checksum_key_is_damage(file: Path, gone: str) -> None:
    value = json.loads(file.read_text())
    del value[gone]
    file.write_text(json.dumps(value, indent=1, sort_keys=True) + "\n")
    with pytest.raises(Damaged, match="its sha256 does not match"):
        read_json(file)


@pytest.mark.parametrize(
    "text", [b"", b"{", b"[]", b"1" * 5000, b"[" * 100_000, b"\xff\xfe{}", b'{"sha256": 1}']
)
def test_non_object_content_is_damage(file: Path, text: bytes) -> None:
    file.write_bytes(text)
    with pytest.raises(Damaged, match=r"mark\.json is (not valid JSON|not a JSON object|corrupt)"):
        read_json(file)
