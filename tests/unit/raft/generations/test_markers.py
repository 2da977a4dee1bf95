"""Tests for confirming a restored generation by majority or by an operator."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import replace
from pathlib import Path

import pytest

from heroctl_core.raft.datadir.directory import DataDirectory
from heroctl_core.raft.datadir.header import Header
from heroctl_core.raft.generations import markers
from heroctl_core.raft.generations.messages import describe_unconfirmed_generation
from heroctl_core.raft.generations.rules import DepartureRecord
from heroctl_core.raft.interface import Generation
from heroctl_core.raft.members.membership import EMPTY, Configuration, MemberSpec

ME = "a" * 32
B = "b" * 32
C = "c" * 32


def voters(*members: str) -> Configuration:
    return Configuration({m: MemberSpec(f"node-{m[0]}", f"{m[0]}:1", voter=True) for m in members})


HEADER = Header(
    "c" * 32,
    "prod",
    (Generation(1, "first"), Generation(2, "second")),
    voters(ME),
    "restore",
    "2026-01-01T00:00:00Z",
    parent=voters(ME, B, C),
)

Make = Callable[[Header], DataDirectory]


@pytest.fixture
def make(tmp_path: Path) -> Iterator[Make]:
    """Return a function that makes a header current in the data directory of member ME."""
    folder = DataDirectory.open(tmp_path / "node", node_name="node-a", cluster_name="prod")

    def make_folder(header: Header) -> DataDirectory:
        place = folder.generations / header.directory_name
        place.mkdir()
        folder.write_header(place, header)
        folder.make_current(header)
        return folder

    yield make_folder
    folder.close()


def test_majority_of_previous_voters_confirms_the_generation(make: Make) -> None:
    folder = make(HEADER)
    assert not markers.is_confirmed(folder)
    warning = describe_unconfirmed_generation(HEADER, folder.get_departed_parent_voters())
    assert warning.startswith("UNCONFIRMED: backups wait for 2 former members: ")
    assert "members: node-b, node-c. Start them" in warning
    folder.record_departures(((B, "another"),))
    assert not markers.is_confirmed(folder)
    folder.record_departures(((B, "second"),))
    assert markers.is_confirmed(folder)


def test_second_restore_names_the_members_of_the_last_confirmed_generation() -> None:
    """Its voters predate the first restore, and nodes with their names may now have other disks."""
    header = replace(HEADER, lineage=(*HEADER.lineage, Generation(3, "third")))
    warning = describe_unconfirmed_generation(header, frozenset({ME}))
    assert "backups wait for 2 former members: node-b" in warning
    assert "with their original disks" in warning and "--others-destroyed" in warning


@pytest.mark.parametrize(
    ("header", "confirmed"),
    [
        # There is no earlier generation.
        (replace(HEADER, lineage=HEADER.lineage[:1], parent=EMPTY), True),
        (replace(HEADER, parent=voters(ME)), True),  # It was the only voter.
        (replace(HEADER, parent=EMPTY), False),  # It was restored into an empty directory.
    ],
)
def test_confirmation_without_other_known_voters(
    make: Make, header: Header, confirmed: bool
) -> None:
    folder = make(header)
    assert markers.is_confirmed(folder) is confirmed
    if not confirmed:
        assert "If the old machines are permanently destroyed" in describe_unconfirmed_generation(
            header, folder.get_departed_parent_voters()
        )


def test_operator_confirmation_applies_to_one_generation(make: Make) -> None:
    folder = make(HEADER)
    markers.confirm_generation(folder, "destroyed")
    assert markers.is_confirmed(folder)
    link = Generation(3, "third")
    make(replace(HEADER, lineage=(*HEADER.lineage, link)))
    assert not markers.is_confirmed(folder)


def test_departure_record_applies_only_to_an_empty_directory(make: Make) -> None:
    folder = make(HEADER)
    mark = {"generation": 1, "restore_id": "first", "member_id": ME, "yielded": True}
    folder.write_marker("left", mark)
    assert markers.read_departure_record(folder) is None
    folder.quarantine_generation()
    assert markers.read_departure_record(folder) == DepartureRecord("second", "first", yielded=True)
