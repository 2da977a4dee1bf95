"""Test the flag rules on a real cluster."""

import pytest
from flags import FLAGS, is_on

from heroctl_core import Extension, Invalid, NotApplied
from heroctl_core.testing import LocalCluster


@pytest.fixture
def heroctl_extensions() -> list[Extension]:
    return [FLAGS]


def test_flags_survive_outages(cluster: LocalCluster) -> None:
    flags = cluster.client().extensions["flags"]
    flags.call(b'["dark", 100]')
    with pytest.raises(Invalid):
        flags.call(b'["dark", 101]')

    old_leader = cluster.leader
    cluster.stop_leader()
    assert cluster.leader is not old_leader
    assert is_on(flags.get("dark"), "dark", "ann")

    survivor = cluster.lose_quorum().extensions["flags"]
    assert is_on(survivor.get("dark", consistency="stale"), "dark", "ann")
    with pytest.raises(NotApplied):
        survivor.call(b'["dark", 0]')

    cluster.restart()
    flags.call(b'["dark", 0]')
    assert [is_on(n.extensions["flags"].get("dark"), "dark", "ann") for n in cluster.nodes] == [
        False
    ] * 3
