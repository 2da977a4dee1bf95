"""Which generations a start reads after a final sign, and which ones its snapshots name."""

from __future__ import annotations

import pytest

from heroctl_core.backup.inventory.recent_generations import find_first_recent_generation
from heroctl_core.backup.naming.names import build_archive_name, parse_archive_name
from heroctl_core.backup.naming.timelines import add_replaced_timelines


def name_snapshot(generation, hour, cluster_id="a"):
    name = build_archive_name("shop", cluster_id * 32, generation, 1, hour * 3_600_000, "0" * 64)
    return parse_archive_name(name)


@pytest.mark.parametrize(
    ("other", "first"),
    [(name_snapshot(2, 4), 5), (name_snapshot(2, 5), 2), (name_snapshot(1, 1, "b"), 0)],
    ids=["ended", "still running", "another cluster"],
)
def test_older_generation_is_read_only_if_it_may_compete(other, first):
    deploys = [name_snapshot(generation, generation) for generation in (1, 2, 3, 5, 9)]
    assert find_first_recent_generation([*deploys, other]) == first


def test_full_record_makes_room_for_a_rival_with_a_low_revision():
    inherited = {f"deploy-{number}": 1000 + number for number in range(100)}
    replaces = add_replaced_timelines(inherited.items(), [("rival", 5, 1), ("deploy-9", 7, 1)])
    del inherited["deploy-0"]
    assert replaces == inherited | {"rival": 5}
