"""When a restored generation is confirmed: by counting, by an operator, and never by itself."""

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

ME, B, C = "a" * 32, "b" * 32, "c" * 32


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
    """A folder of the member ME whose current generation has that header."""
    folder = DataDirectory.open(tmp_path / "node", node_name="node-a", cluster_name="prod")

    def make_folder(header: Header) -> DataDirectory:
        place = folder.generations / header.directory_name
        place.mkdir()
        folder.write_header(place, header)
        folder.make_current(header)
        return folder

    yield make_folder
    folder.close()


def test_a_majority_of_the_voters_before_confirms(make: Make) -> None:
    """The restored node is one of them; a mark for another restore does not count."""
    folder = make(HEADER)
    assert not markers.is_confirmed(folder)
    said = describe_unconfirmed_generation(HEADER, folder.get_departed_parent_voters())
    assert said.startswith(
        "UNCONFIRMED: backups are on hold. Waiting for 2 of 3 voters of generation 1 "
    )
    assert "to rejoin: node-b, node-c. Start them" in said
    folder.record_departures(((B, "another"),))
    assert not markers.is_confirmed(folder)
    folder.record_departures(((B, "second"),))
    assert markers.is_confirmed(folder)


def test_a_second_restore_names_the_generation_that_is_fenced() -> None:
    """Its voters are of before the first one: nodes of their names may serve with other disks."""
    header = replace(HEADER, lineage=(*HEADER.lineage, Generation(3, "third")))
    said = describe_unconfirmed_generation(header, frozenset({ME}))
    assert "the last confirmed generation before 3 to rejoin: node-b" in said
    assert "with their original disks" in said and "--others-destroyed" in said


@pytest.mark.parametrize(
    ("header", "confirmed"),
    [
        (replace(HEADER, lineage=HEADER.lineage[:1], parent=EMPTY), True),  # nothing before it
        (replace(HEADER, parent=voters(ME)), True),  # it was the only voter
        (replace(HEADER, parent=EMPTY), False),  # restored into an empty folder
    ],
)
def test_without_others_before(make: Make, header: Header, confirmed: bool) -> None:
    """An unknown past is no empty one."""
    folder = make(header)
    assert markers.is_confirmed(folder) is confirmed
    if not confirmed:
        assert (
            "voters of the generation before the restore are unknown"
            in describe_unconfirmed_generation(header, folder.get_departed_parent_voters())
        )


def test_an_operator_confirms_one_generation_only(make: Make) -> None:
    """Durably; the next restore begins anew."""
    folder = make(HEADER)
    markers.confirm_generation(folder, "destroyed")
    assert markers.is_confirmed(folder)
    link = Generation(3, "third")
    make(replace(HEADER, lineage=(*HEADER.lineage, link)))
    assert not markers.is_confirmed(folder)


def test_what_an_empty_folder_promised(make: Make) -> None:
    """Whom it left and for whom; a folder that serves a generation promises nothing."""
    folder = make(HEADER)
    mark = {"generation": 1, "restore_id": "first", "member_id": ME, "yielded": True}
    folder.write_marker("left", mark)
    assert markers.read_departure_record(folder) is None
    folder.quarantine_generation()
    assert markers.read_departure_record(folder) == DepartureRecord("second", "first", yielded=True)


def test_a_restored_generation_gives_locks_after_two_minutes(make: Make) -> None:
    """From when this node knew that it was confirmed; a restart does not begin anew, and trusts the
    state's time only as far as that can jump. One that was never restored gives them at once."""
    folder = make(HEADER)
    assert (
        markers.compute_lock_grant_time_s(folder, 50.0, 1_000_000)
        == 50.0 + markers.LOCK_GRANT_DELAY_S
    )
    for passed_ms, left_s in ((0, 120.0), (60_000, 120.0), (100_000, 80.0), (180_000, 0.0)):
        assert markers.compute_lock_grant_time_s(folder, 7.0, 1_000_000 + passed_ms) == 7.0 + left_s
    first = make(replace(HEADER, lineage=(Generation(1, "first"),), parent=EMPTY))
    assert markers.compute_lock_grant_time_s(first, 7.0, 1_000_000) == 7.0
