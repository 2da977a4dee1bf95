"""Which recent joins count as the replacement of a dead voter, and so raise no alert."""

from __future__ import annotations

from types import SimpleNamespace

import pytest

from heroctl_core.node.monitoring.new_members import find_replacements


@pytest.mark.parametrize(
    ("joined_ms", "replacements"),
    [
        ({"c": 2}, {"c"}),
        ({"b": 1, "dead": 2, "c": 3}, {"c"}),
        ({"b": 1, "c": 2, "dead": 3}, set()),  # The peers of c were written before that join.
    ],
)
def test_member_replaces_only_a_voter_that_joined_before_it(
    joined_ms: dict[str, int], replacements: set[str]
) -> None:
    members = [
        SimpleNamespace(member_id=n, name=n, address=f"{n}:1", voter=True, connected=n != "dead")
        for n in ("a", "b", "c", "dead")
    ]
    status = SimpleNamespace(member_id="c", members=members)
    assert find_replacements(status, {"a": "a:1", "b": "b:1"}, joined_ms) == replacements
