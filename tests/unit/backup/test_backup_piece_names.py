"""The name of a piece at a destination, and what is read from it."""

from __future__ import annotations

import pytest

from heroctl_core.backup.names import (
    PieceName,
    names_up_to,
    parse_name,
    parse_piece_name,
    piece_name,
)
from heroctl_core.backup.storage.base import is_object_name
from heroctl_core.snapshot.change_segment import PieceHead

ID, DIGEST = "c3f9a1b2c4d5" + 20 * "0", "8e7f6a5b8e7f6a5b" + 48 * "0"


LINEAGE = ((1, "ab" * 8), (2, "cd" * 8))


def head(
    after: int, revision: int, epoch: int = 1, lineage: tuple[tuple[int, str], ...] = LINEAGE
) -> PieceHead:
    return PieceHead(ID, lineage, epoch, after, revision)


def test_a_name_says_where_a_piece_belongs() -> None:
    """Cluster, the end of its lineage, epoch, both revisions, and what the bytes must be."""
    name = piece_name(head(4700, 4711, epoch=3), DIGEST)
    assert name == (
        "heroctl-c3f9a1b2c4d5-r000000004711-after-000000004700-g2-cdcdcdcdcdcdcdcd"
        "-e3-8e7f6a5b8e7f6a5b.piece"
    )
    assert parse_piece_name(name) == PieceName(
        "c3f9a1b2c4d5", 2, "cd" * 8, 3, 4700, 4711, "8e7f6a5b8e7f6a5b"
    )
    assert parse_name(name) is None


def test_any_piece_has_a_name_that_destinations_take() -> None:
    """Also the longest one, with a restore id that somebody chose."""
    lineage = ((10**10 - 1, "a-" * 32),)
    name = piece_name(head(10**17, 10**18 - 1, epoch=10**10 - 1, lineage=lineage), DIGEST)
    found = parse_piece_name(name)
    assert is_object_name(name) and found is not None
    assert (found.restore_id, found.revision) == ("a-" * 32, 10**18 - 1)


def test_listings_have_them_in_the_order_of_revisions() -> None:
    """Whatever generation and epoch. So a listing can begin behind a revision."""
    tenth = (*LINEAGE, (10, "ef" * 8))
    heads = [head(9, 99), head(99, 1000, 9), head(1000, 10**6, 10, tenth), head(10, 10**7)]
    names = [piece_name(each, DIGEST) for each in heads]
    assert sorted(names) == names
    assert names[0] < names_up_to(ID, 99) < names[1] < names_up_to(ID, 1000) < names[2]
    assert names_up_to("c3f9a1b2c4d4", 10**11) < names_up_to(ID) < names[0]


@pytest.mark.parametrize(
    "name",
    [
        "notes.txt",
        piece_name(head(1, 2), DIGEST) + ".partial",
        "changes/" + piece_name(head(1, 2), DIGEST),
        piece_name(head(2, 2), DIGEST),
        piece_name(head(3, 2), DIGEST),
    ],
)
def test_foreign_objects_have_no_such_name(name: str) -> None:
    """What somebody else put there is never taken for ours; each piece goes forward."""
    assert parse_piece_name(name) is None
