"""A service with `SnapshotHooks` loses two of its three members, and recovers by the runbook."""

from __future__ import annotations

import itertools
import json
import os
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from functools import partial

import pytest

from heroctl_core.errors import NotApplied, OutcomeUnknown, ReadOnly, Unreachable
from tests.harness.forked import run_command
from tests.harness.polling import wait
from tests.harness.shop_service import ShopService

POLL_S = 0.05  # Each poll is a request or a command, which takes CPU time from the services.


def test_service_keeps_its_writes_and_its_data_through_the_loss_of_its_quorum(services):
    # Three services form a cluster, which stores its first backup.
    *founders, newcomer = services
    for service in founders:
        service.start(peers=founders)
    for service in founders:
        service.wait_for_first_read()
    wait(lambda: has_stored_backup(founders[0], generation=1), every_s=POLL_S)

    # The survivor is a follower, which is the harder case, because it learns of commits last.
    returning = wait(lambda: find_leader(founders), every_s=POLL_S)
    survivor, destroyed = (service for service in founders if service is not returning)

    # Each service has its own data. The survivor saves it once, and then adds to it.
    returning.add_order("outdated")
    survivor.add_order("saved")
    wait(lambda: run_heroctl(survivor, "backup flush").returncode == 0, every_s=POLL_S)
    survivor.add_order("after-flush")

    # Two services are killed while a client writes through all three. After the first is gone,
    # each write needs the survivor's disk, so the survivor has every acknowledged write.
    with write_continuously(founders) as acknowledged:
        wait(lambda: len(acknowledged) >= 30)
        destroyed.kill()
        count = len(acknowledged)
        wait(lambda: len(acknowledged) >= count + 10)
        returning.kill()
    writes_to_keep = set(acknowledged)
    wait(lambda: survivor.read_status()["mode"] == "READ_ONLY", every_s=POLL_S)

    # The survivor refuses writes to the cluster, but still serves stale reads and its own data.
    with pytest.raises(ReadOnly):
        survivor.put_setting("refused")
    survivor.add_order("without-quorum")
    stale = survivor.read("stale")
    assert stale.orders == ["saved", "after-flush", "without-quorum"]
    assert stale.settings >= set(acknowledged[:-1])  # It may not know that the last was committed.

    # The operator follows the runbook while the service runs. The last order is in no snapshot.
    saved = run_heroctl(survivor, "snapshot save emergency.tar.gz")
    assert saved.returncode == 0, saved.stderr
    survivor.add_order("after-snapshot")
    restored = run_heroctl(
        survivor,
        "snapshot restore emergency.tar.gz --force-bootstrap --yes --confirm-cluster heroctl",
    )
    assert restored.returncode == 0, restored.stderr

    # The survivor accepts writes as a cluster of one, and has lost nothing.
    orders_to_keep = ["saved", "after-flush", "without-quorum", "after-snapshot"]
    assert survivor.read("stale").orders == orders_to_keep
    assert survivor.read("stale").settings >= writes_to_keep
    assert survivor.read_status()["fencing"] == "unconfirmed"
    wait(partial(survivor.put_setting, "alone"), every_s=POLL_S)
    writes_to_keep |= {"alone"}

    # One member joins with an empty disk at a new address, and one returns with its old disk.
    # Each has the survivor's writes and data as soon as `open` returns. The new one comes first,
    # because the other's return starts a backup, which would save the survivor's data anyway.
    members = [survivor, newcomer, returning]
    for service in (newcomer, returning):
        service.start(peers=members)
        first_read = service.wait_for_first_read()
        assert first_read.settings >= writes_to_keep
        assert first_read.orders == orders_to_keep

    # Every member accepts writes, and all have the same settings and orders.
    for number, service in enumerate(members):
        wait(partial(service.put_setting, f"recovered-{number}"), every_s=POLL_S)
        writes_to_keep |= {f"recovered-{number}"}
    final, *others = (wait(service.read, every_s=POLL_S) for service in members)
    assert others == [final, final]
    assert final.settings >= writes_to_keep
    assert "refused" not in final.settings
    assert final.orders == orders_to_keep

    # Two of the three old members are in the new cluster, which confirms it, so backups resume.
    for service in members:
        wait(partial(is_confirmed_voter, service, members), every_s=POLL_S)
    wait(lambda: has_stored_backup(survivor, generation=2), every_s=POLL_S)


@pytest.fixture
def services(tmp_path):
    """Provide four services that have not started yet. A failed test shows their logs."""
    services = [ShopService(tmp_path / f"n{number}") for number in range(4)]
    yield services
    for service in services:
        service.kill()
    for service in services:
        if service.log_file.exists():
            print(f"--- {service.address}\n{service.log_file.read_text()}")


@contextmanager
def write_continuously(services):
    """Write one setting at a time through each service in turn, until the block ends.

    Yields:
        The growing list of the acknowledged settings.
    """
    acknowledged = []
    should_stop = threading.Event()

    def write():
        for number, service in enumerate(itertools.cycle(services)):
            if should_stop.is_set():
                return
            with suppress(NotApplied, OutcomeUnknown, Unreachable):
                service.put_setting(f"write-{number}")
                acknowledged.append(f"write-{number}")

    with ThreadPoolExecutor() as pool:
        writer = pool.submit(write)
        try:
            yield acknowledged
        finally:
            should_stop.set()
            writer.result()


def run_heroctl(service, command):
    """Run a `heroctl` command as the operator does on the machine of `service`."""
    environment = os.environ | {"HEROCTL_DATA_DIR": str(service.data_dir)}
    return run_command(*command.split(), env=environment)


def find_leader(services):
    return next((each for each in services if each.read_status()["role"] == "leader"), None)


def is_confirmed_voter(service, members):
    """Check whether `service` is ready in a confirmed cluster whose voters are `members`."""
    status = service.read_status()
    voters = {member["address"] for member in status["members"] if member["voter"]}
    has_all_voters = voters == {member.address for member in members}
    return has_all_voters and status["is_ready"] and status["fencing"] == "serving"


def has_stored_backup(service, generation):
    """Check whether the backup destination has a snapshot of that generation."""
    # The exit code is never 0, because one destination does not meet the 3-2-1 rule.
    output = run_heroctl(service, "backup status -o json").stdout
    return any(
        snapshot["generation"] == generation and snapshot["copies"].get("local-1") == "ok"
        for snapshot in json.loads(output or "{}").get("snapshots", [])
    )
