"""A shortened lineage keeps what retention and the comparison of lineages need."""

from __future__ import annotations

from heroctl_core.raft.network.handshake import extends_lineage
from heroctl_core.recovery.planning.ancestors import shorten_lineage

LINEAGE = tuple((number, f"{number:016x}") for number in range(1, 31))


def test_last_twenty_ancestors_and_those_with_snapshots_remain():
    assert [*dict(shorten_lineage(LINEAGE, {3, 30, 99}))] == [3, *range(11, 31)]
    assert shorten_lineage(LINEAGE[:5], set()) == LINEAGE[:5]


def test_every_ancestor_remains_if_the_snapshots_are_unknown():
    assert shorten_lineage(LINEAGE, None) == LINEAGE


def test_shortened_lineage_extends_only_the_ancestors_that_it_names():
    shortened = shorten_lineage(LINEAGE, {3})
    assert extends_lineage(shortened, LINEAGE[:3])
    assert not extends_lineage(shortened, LINEAGE[:4])
    assert not extends_lineage(shortened, (*LINEAGE[:2], (3, "f" * 16)))
