"""An embedded leader with a failing disk gives way, unless the other disks are no better."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from pathlib import Path

import pytest

from tests.harness.injectors.emulated_services import LOCK_HELD, LOCK_LOST, EmulatedServices
from tests.harness.polling import wait

pytestmark = pytest.mark.system


@pytest.fixture
def services(tmp_path: Path) -> Iterator[EmulatedServices]:
    with EmulatedServices(tmp_path) as services:
        services.start()
        services.wait_ready()
        assert_locks_kept(services, services.nodes, writes=1)
        services.network.shape(services.peer_links, rtt_s=0.03)
        yield services


def assert_locks_kept(services: EmulatedServices, names: Iterable[str], *, writes: int) -> None:
    """Check that each named service holds its lock through this many more writes."""
    goals = {name: services.count_reports(name, LOCK_HELD) + writes for name in names}

    def is_done() -> bool:
        assert not [name for name in goals if services.count_reports(name, LOCK_LOST)]
        return all(services.count_reports(name, LOCK_HELD) >= goals[name] for name in goals)

    services.wait(is_done, "the services have written")


def replace_leader(services: EmulatedServices, sync_s: float) -> list[str]:
    """Slow down the leader's disk, wait for another leader, and return the healthy nodes."""
    leader, *healthy = services.wait_roles()
    services.disks.set(leader, sync_s)
    services.wait(lambda: services.status(healthy[0])["leader"] in healthy, "another node leads")
    return healthy


def test_leader_with_slow_disk_is_replaced(services: EmulatedServices) -> None:
    replace_leader(services, 2.0)


@pytest.mark.long
@pytest.mark.parametrize("sync_s", [1.4, 2.0, 4.0])
def test_other_services_keep_their_locks(services: EmulatedServices, sync_s: float) -> None:
    assert_locks_kept(services, replace_leader(services, sync_s), writes=50)


@pytest.mark.long
@pytest.mark.parametrize("syncs_s", [(1.4, 1.4, 1.4), (2, 2, 2), (2, 1.4, 1.4)], ids=str)
def test_leader_stays_if_all_disks_are_slow(
    services: EmulatedServices, syncs_s: tuple[float, ...]
) -> None:
    """A lock may still expire, because a renewal waits for several syncs."""
    names = services.wait_roles()
    before = services.status(names[0])
    for name, sync_s in zip(names, syncs_s, strict=True):
        services.disks.set(name, sync_s)

    def has_committed_enough() -> bool:
        status = services.status(names[0])
        assert (status["role"], status["term"]) == ("leader", before["term"])
        return status["commit_index"] >= before["commit_index"] + 15

    wait(has_committed_enough, every_s=0.5)
