"""How members share the sign of life, and when a sole node gives way to a successor."""

from __future__ import annotations

import threading
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace

import pytest

from heroctl_core.config.model import Storage
from heroctl_core.crypto.keys import BackupKey
from heroctl_core.errors import PermissionMissing, StorageUnavailable
from heroctl_core.node.auto_recovery import sign_destination
from heroctl_core.node.auto_recovery.sign_writer import SignWriter
from heroctl_core.recovery.automatic.sign_of_life import SignOfLife, open_sign, seal_sign
from heroctl_core.recovery.source.claims import build_claim_name
from tests.harness.in_memory.memory_storage import MemoryStorage
from tests.harness.polling import DEADLINE_S, wait

KEY = BackupKey(bytes(32))
NEW_KEY = BackupKey(b"n" * 32)
NAME = "heroctl-shop.alive"
OWN = SignOfLife("0123456789ab-g1-a", ("",), 0)
LATER = replace(OWN, timeline="0123456789ab-g2-b")
MARKED = replace(OWN, starting_from=0)
FOREIGN = replace(OWN, timeline="ba9876543210-g1-c")
OUTAGE = StorageUnavailable("main: 503 Service Unavailable")


class World:
    """Two destinations and a clock."""

    def __init__(self):
        self.storages = {name: MemoryStorage(name, self) for name in ("main", "second")}
        self.main = self.storages["main"]
        self.now_s = 0.0
        self.slept_s = 0.0

    def monotonic_s(self):
        return self.now_s

    def time_ms(self):
        return round(1000 * (self.now_s + self.slept_s))

    def read(self):
        failures, self.main.failures = self.main.failures, {}
        sealed = self.main.read_start(NAME, 1000) if list(self.main.list()) else None
        self.main.failures = failures
        return sealed

    def run(self, members, seconds):
        """Let the members run, and return the times at which the sign has changed."""
        changes = []
        for _ in range(seconds):
            self.now_s += 1
            for member in members:
                before = self.read()
                member.writer.store_if_due()
                member.writer.wait(DEADLINE_S)
                changes += [self.now_s] * (self.read() != before)
        return changes

    def start_successor(self, key=KEY):
        self.main.put_bytes(NAME, seal_sign(LATER, "shop", key))
        self.main.put_bytes(build_claim_name("shop", LATER.timeline), b"")


class Member:
    def __init__(self, world, *, is_sole=True, destinations=("main",)):
        self.keys = [KEY]
        self.successor = None
        self.is_sole = lambda: is_sole
        self.list_keys = lambda: self.keys
        self.has_final_marker = lambda: False
        self.sign = OWN
        self.passed_over = None
        self.read_founding_marker = lambda _: self.passed_over
        self.describe_cluster = lambda: None if self.successor else self.sign
        self.describe_uploader = self.describe_cluster
        storages = [Storage("local", name, path=Path(name)) for name in destinations]
        backup = SimpleNamespace(storage=storages)
        config = SimpleNamespace(cluster=SimpleNamespace(name="shop"), backup=backup)
        self.writer = SignWriter(self, lambda: config, world)

    def give_way(self, timeline):
        self.successor = timeline
        return True


@pytest.fixture
def world(monkeypatch):
    world = World()
    monkeypatch.setattr(sign_destination, "READ_TIMEOUT_S", DEADLINE_S)
    monkeypatch.setattr(
        sign_destination, "open_claim_storage", lambda storage: world.storages[storage.name]
    )
    return world


def test_one_of_three_members_writes_and_another_takes_over(world):
    members = [Member(world, is_sole=False) for _ in range(3)]
    world.run(members, 60)
    changes = world.run(members, 300)
    assert len(changes) == 10
    later = world.run(members[:2], 120)
    assert later[0] - changes[-1] <= 60


def test_sign_with_the_former_key_is_not_a_renewal(world):
    upgraded, former = (Member(world, is_sole=False) for _ in range(2))
    world.run([former, upgraded], 10)
    upgraded.keys = [NEW_KEY, KEY]
    world.run([upgraded], 1)
    assert open_sign(world.read(), "shop", [NEW_KEY]) == OWN
    world.main.put_bytes(NAME, seal_sign(OWN, "shop", KEY))
    world.run([upgraded], 30)
    assert open_sign(world.read(), "shop", [NEW_KEY]) == OWN


@pytest.mark.parametrize("error", [OUTAGE, PermissionMissing("main: access denied")])
def test_node_that_cannot_read_still_signs_and_uploads(world, error):
    world.main.failures["get"] = error
    member = Member(world)
    assert len(world.run([member], 60)) == 2
    member.writer.check_not_replaced("main")


def test_hanging_destination_delays_no_other(world, monkeypatch):
    is_hanging = threading.Event()
    released = threading.Event()

    def hang(*_):
        is_hanging.set()
        released.wait()

    monkeypatch.setattr(world.storages["second"], "put_bytes", hang)
    member = Member(world, destinations=("second", "main"))

    def read_next_sign():
        world.now_s += 30
        member.writer.store_if_due()
        return world.read()

    try:
        first = wait(read_next_sign)
        wait(lambda: read_next_sign() != first)
        assert open_sign(world.read(), "shop", [KEY]) == OWN
        assert is_hanging.wait(DEADLINE_S)
    finally:
        released.set()


def test_failure_is_a_warning_immediately_and_an_alert_after_a_minute(world):
    member = Member(world)
    world.main.failures["put"] = OUTAGE
    world.run([member], 1)
    assert "cannot be stored at main" in member.writer.warnings[0]
    world.run([member], 59)
    assert member.writer.obstacle is None
    world.run([member], 1)
    assert "503" in member.writer.obstacle.reason
    world.main.failures.clear()
    world.run([member], 5)
    assert (member.writer.warnings, member.writer.obstacle) == ((), None)


def test_unlocked_destination_ends_the_alert_about_a_locked_one(world):
    world.main.failures["put"] = PermissionMissing("main: the object is locked")
    alone = Member(world)
    with_second = Member(world, destinations=("main", "second"))
    world.run([alone, with_second], 70)
    assert alone.writer.obstacle is not None
    assert with_second.writer.obstacle is None
    assert with_second.writer.warnings


def test_established_node_does_not_give_way_although_another_destination_fails(world):
    world.storages["second"].failures["put"] = OUTAGE
    member = Member(world, destinations=("main", "second"))
    world.run([member], 100)
    world.start_successor()
    assert world.run([member], 30)
    assert member.successor is None
    member.writer.check_not_replaced("main")


@pytest.mark.parametrize("key", [KEY, NEW_KEY])
@pytest.mark.parametrize("clock", ["now_s", "slept_s"])
def test_node_gives_way_after_a_gap_on_either_clock(world, clock, key):
    member = Member(world)
    world.run([member], 100)
    vars(world)[clock] += 100
    world.start_successor(key)
    assert not world.run([member], 1)
    assert member.successor == LATER.timeline


def test_member_with_peers_does_not_give_way(world):
    world.start_successor()
    assert world.run([Member(world, is_sole=False)], 1)


def test_node_that_overwrote_an_unread_sign_uploads_nothing_beside_a_later_claim(world):
    world.start_successor()
    world.main.failures["get"] = OUTAGE
    member = Member(world)
    assert world.run([member], 1)
    world.main.failures.clear()
    with pytest.raises(StorageUnavailable, match="may have replaced"):
        member.writer.check_not_replaced("main")
    world.run([member], 90)  # A running successor would have signed again.
    member.writer.check_not_replaced("main")


def test_member_that_wakes_up_does_not_rely_on_a_renewal_of_unknown_age(world):
    sleeper, other = (Member(world, is_sole=False) for _ in range(2))
    world.run([sleeper, other], 1)
    world.now_s += 55
    assert world.run([sleeper], 1)


def test_outage_that_ends_after_the_read_does_not_destroy_the_sign_of_a_successor(world):
    def end_outage(*arguments):
        world.main.failures.clear()
        MemoryStorage.put_bytes(world.main, *arguments)

    world.start_successor()
    world.main.failures["get"] = OUTAGE
    world.main.put_bytes = end_outage
    member = Member(world)
    assert not world.run([member], 1)
    assert member.successor == LATER.timeline


def test_node_that_wakes_up_uploads_nothing_while_a_successor_confirms_itself(world):
    member = Member(world)
    world.run([member], 100)
    world.slept_s += 100
    assert world.run([member], 1)
    world.main.put_bytes(build_claim_name("shop", LATER.timeline), b"")
    with pytest.raises(StorageUnavailable, match="may have replaced"):
        member.writer.check_not_replaced("main")
    world.now_s += 100  # The claim of a successor that never signed does not delay a later start.
    Member(world).writer.check_not_replaced("main")


def test_node_that_gives_way_during_the_check_uploads_nothing(world):
    def give_way_and_list(*arguments, **options):
        member.give_way(LATER.timeline)
        return MemoryStorage.list(world.main, *arguments, **options)

    member = Member(world)
    world.main.list = give_way_and_list
    with pytest.raises(StorageUnavailable, match="may have replaced"):
        member.writer.check_not_replaced("main")


def start_founder(world, *passed_over):
    founder = Member(world)
    founder.sign = MARKED
    founder.passed_over = passed_over
    world.run([founder], 1)
    return founder


def test_marked_sign_is_replaced_at_once_and_only_then_counts_as_stored(world):
    founder = start_founder(world)
    assert not founder.writer.has_stored(OWN.timeline)
    founder.sign = OWN
    assert world.run([founder], 1)
    assert founder.writer.has_stored(OWN.timeline)


def test_sign_counts_as_stored_only_when_no_working_destination_has_the_mark(world):
    member = Member(world, destinations=("main", "second"))
    member.sign = MARKED
    world.run([member], 1)
    released = threading.Event()

    def hang_and_fail(*_):
        released.wait()
        raise OUTAGE

    world.storages["second"].put_bytes = hang_and_fail
    member.sign = OWN
    try:
        member.writer.store_if_due()
        wait(lambda: member.writer._destinations[0].has_unmarked_sign)
        assert not member.writer.has_stored(OWN.timeline)
    finally:
        released.set()
    wait(lambda: member.writer.has_stored(OWN.timeline))


def test_only_a_founder_gives_way_to_another_cluster(world):
    founder = start_founder(world)
    world.slept_s += 100
    world.main.put_bytes(NAME, seal_sign(FOREIGN, "shop", KEY))
    assert not world.run([founder], 1)
    assert founder.successor == FOREIGN.timeline
    assert world.run([Member(world)], 1)


def test_founder_replaces_the_sign_that_it_has_passed_over(world):
    world.main.put_bytes(NAME, seal_sign(replace(FOREIGN, starting_from=0), "shop", KEY))
    assert start_founder(world, FOREIGN.timeline).successor is None
    assert open_sign(world.read(), "shop", [KEY]) == MARKED


def test_founder_whose_late_upload_hid_its_successor_gives_way_at_the_next_sign(world):
    founder = start_founder(world)
    founder.sign = OWN
    world.run([founder], 1)
    world.main.put_bytes(NAME, seal_sign(FOREIGN, "shop", KEY))
    world.run([founder], 30)
    assert founder.successor == FOREIGN.timeline


@pytest.mark.parametrize("has_timed_out", [False, True])
def test_founder_that_is_suspended_during_its_read_reads_again(world, has_timed_out):
    def read_and_sleep(*arguments):
        del world.main.read_start
        sealed = world.main.read_start(*arguments)
        world.slept_s += 100
        world.main.put_bytes(NAME, seal_sign(FOREIGN, "shop", KEY))
        if has_timed_out:
            raise OUTAGE
        return sealed

    founder = start_founder(world)
    founder.sign = OWN
    world.main.read_start = read_and_sleep
    founder.writer.store_if_due()
    founder.writer.wait(DEADLINE_S)
    assert founder.successor == FOREIGN.timeline
    assert open_sign(world.read(), "shop", [KEY]) == FOREIGN


def test_starting_node_stores_its_sign_before_a_snapshot_may_be_uploaded(world):
    member = Member(world)
    member.sign = MARKED
    member.writer.check_not_replaced("main")
    assert world.read() is not None


def test_failing_sign_does_not_keep_a_starting_node_from_uploading(world):
    world.main.failures["put"] = PermissionMissing("main: the object is locked")
    member = Member(world)
    member.sign = MARKED
    member.writer.check_not_replaced("main")
    assert member.writer.warnings


def test_node_that_has_woken_uploads_nothing_beside_a_successors_sign_without_a_claim(world):
    member = Member(world)
    world.run([member], 100)
    world.slept_s += 100
    assert world.run([member], 1)
    world.main.put_bytes(NAME, seal_sign(LATER, "shop", KEY))
    with pytest.raises(StorageUnavailable, match="may have replaced"):
        member.writer.check_not_replaced("main")
