"""A key change ends only once a destination has a usable snapshot with the new key."""

from __future__ import annotations

from concurrent.futures import Future
from dataclasses import replace
from pathlib import Path

import pytest

from heroctl_core.backup.inventory.findings import build_finding
from heroctl_core.config.model import Backup, Storage
from heroctl_core.crypto.key_state import KeyState
from heroctl_core.crypto.keys import combine_keys
from heroctl_core.node.keys.change import KeyChange
from heroctl_core.node.keys.loading import NodeKeys
from heroctl_core.raft.network.handshake import Hello
from heroctl_core.services.access_control.authorization import OPERATOR
from heroctl_core.services.backup_records.backup_records import Check, RestoreTest, Verdict
from heroctl_core.services.backup_records.backup_store import change_damage
from heroctl_core.services.backup_records.declarations import KEY_STATE, RESEALED, RESTORE_TESTS
from tests.harness.backups.backed_up import BackedUp
from tests.harness.in_memory.memory_node import CLUSTER, KEY
from tests.harness.samples.keys import OLD


class ChangingNode(BackedUp):
    """A node that has locked out the old key, and resealed its secrets."""

    def __init__(self, directory: Path) -> None:
        super().__init__(directory)
        node = self.node
        kit = combine_keys(KEY, [OLD])
        self.keys = NodeKeys([kit], kit)
        self.keys.state = KeyState(KEY.key_id, api=OLD.key_id)
        self.keys.read_record = lambda: KEY_STATE.read(self.backups)
        RESEALED.write(self.backups, {"key_id": KEY.key_id, "revision": node.revision})
        storage = tuple(Storage("local", name, path=directory / name) for name in self.stores)
        config = replace(node.config, backup=Backup(enabled=True, storage=storage))
        [member] = node.replicator.status().members
        hellos = Future[list[Hello]]()
        hellos.set_result(
            [Hello(CLUSTER, "", (), member.member_id, "", CLUSTER, "", KEY.key_id, 1)]
        )
        self.change = KeyChange(
            node.replicator,
            node._catalogue,
            self.keys,
            node.rotation,
            lambda: config,
            lambda: hellos,
        )

    def take_snapshot(self) -> None:
        self.clock.advance(1)
        self.node._planned.request_run()
        self.planner.run_due()
        self.store()

    def report_damage(self, destination: str) -> None:
        finding = build_finding(self.newest.name, self.clock.time_ms(), "verification")
        change_damage(self.backups, destination, lambda damage: damage.add([finding]))

    def advance_change(self) -> tuple[str | None, str]:
        """Return what the change waits for, and its stage afterwards."""
        result = self.change.advance(self.keys.chain, OPERATOR, cut_off_clients=True)
        return result.get("waiting_for"), self.keys.get_latest_state().get_stage(KEY.key_id)


@pytest.fixture
def node(tmp_path: Path) -> ChangingNode:
    node = ChangingNode(tmp_path)
    node.take_snapshot()
    return node


def test_one_intact_copy_is_enough(node: ChangingNode) -> None:
    node.report_damage("near")
    assert node.advance_change() == (None, "done")


def test_damaged_snapshot_does_not_finish_the_change(node: ChangingNode) -> None:
    node.report_damage("near")
    node.report_damage("far")
    assert node.advance_change() == ("snapshot", "retired")
    node.take_snapshot()
    assert node.advance_change() == (None, "done")


def test_snapshot_that_failed_a_restore_test_does_not_finish_the_change(node: ChangingNode) -> None:
    checks = (Check("secrets", False, "they cannot be decrypted"),)
    test = RestoreTest(1, 2, Verdict.FAILED, node.newest.name, destination="far", checks=checks)
    RESTORE_TESTS[test.name].write(node.backups, test)
    assert node.advance_change() == ("snapshot", "retired")
    node.take_snapshot()  # The change does not wait for a test to pass.
    assert node.advance_change() == (None, "done")
