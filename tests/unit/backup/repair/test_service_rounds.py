"""Tests for what the leader and a follower download and report in a round of self-repair."""

from dataclasses import replace

import pytest

from heroctl_core.backup.inventory.destination_contents import remove_copy_from_record
from heroctl_core.backup.inventory.findings import build_finding
from heroctl_core.backup.runs.run import record_copy
from heroctl_core.errors import StorageUnavailable
from heroctl_core.services.backup_records.backup_store import change_damage
from tests.harness.backups.repairing_node import (
    DAY_S,
    RepairingNode,
    fail_with,
    flip_byte,
    get_snapshot_file,
    record_reads,
)


@pytest.fixture
def node(tmp_path):
    """Return a leader whose only snapshot was taken by another member, which still has it."""
    node = RepairingNode(tmp_path)
    node.save()
    node.restart_repairs(node="other")
    return node


def step_down(node, monkeypatch):
    status = replace(node.node.replicator.status(), role="follower")
    monkeypatch.setattr(node.node.replicator, "status", lambda: status)


def test_follower_sends_no_request_without_a_finding(node, monkeypatch):
    step_down(node, monkeypatch)
    monkeypatch.setattr(node.stores["near"], "list", lambda *_: pytest.fail("it was listed"))
    node.repair(DAY_S)


def test_follower_without_a_copy_leaves_a_loss_to_the_leader(node, monkeypatch):
    step_down(node, monkeypatch)
    get_snapshot_file(node).unlink()
    node.report(node.newest.name)
    node.repair()
    assert not get_snapshot_file(node).exists()
    assert node.losses == []


def test_repair_by_a_follower_does_not_clear_the_leaders_mark(node, monkeypatch):
    older = get_snapshot_file(node)
    newest = node.take_snapshot()
    record_copy(node.backups, newest, "near", replace(node.copy("near"), error="denied"))
    older.unlink()
    node.report(older.name)
    step_down(node, monkeypatch)
    node.restart_repairs()
    node.repair()
    assert not node.has_findings
    assert node.copy("near").error == "denied"


def test_repeated_check_does_not_shorten_the_backoff_of_a_repair(node, monkeypatch):
    damaged = get_snapshot_file(node)
    node.take_snapshot()
    flip_byte(damaged)
    node.report(damaged.name)
    for operation in ("put", "read_start"):
        monkeypatch.setattr(node.stores["near"], operation, fail_with(StorageUnavailable("503")))
    node.repair()
    reads = record_reads(node, monkeypatch)
    node.repair(30)
    assert reads == []
    node.repair(30)
    assert damaged.name in reads


def test_damaged_snapshot_outside_the_window_is_not_downloaded_again(node, monkeypatch):
    node.turn_off_continuous_backup()
    damaged = get_snapshot_file(node)
    node.clock.advance(40 * DAY_S)
    node.take_snapshot()
    flip_byte(damaged)
    node.report(damaged.name)
    reads = record_reads(node, monkeypatch)
    node.repair()
    assert node.has_findings
    assert damaged.name not in reads


def test_neither_an_intact_nor_an_unmounted_directory_has_lost_backups(node):
    near = node.root / "near"
    near.rename(node.root / "disk")
    near.mkdir()
    node.repair()
    assert node.losses == []


def test_snapshot_that_expires_during_the_listing_is_not_a_loss(node, monkeypatch):
    name = node.newest.name
    file = get_snapshot_file(node)
    list_objects = node.stores["near"].list

    def expire_and_list(*_):
        monkeypatch.setattr(node.stores["near"], "list", list_objects)
        node.stores["near"].delete(name)
        node.backups._change_archive(name, lambda old: remove_copy_from_record(old, "near"))
        return list_objects()

    monkeypatch.setattr(node.stores["near"], "list", expire_and_list)
    node.repair()
    assert not file.exists()
    assert node.losses == []


@pytest.mark.parametrize(
    ("known", "is_reported"),
    [
        ({}, True),
        ({"lost_until": 99}, False),
        ({"lost_until": 99, "kind": "segment", "name": None}, True),
    ],
    ids=["open", "lost for good", "another loss"],
)
def test_disappearance_is_reported_until_that_snapshot_is_lost_for_good(node, known, is_reported):
    get_snapshot_file(node).unlink()
    flip_byte(get_snapshot_file(node, "far"))
    finding = build_finding(node.newest.name, node.clock.time_ms(), "listing", is_missing=True)
    change_damage(node.backups, "near", lambda damage: damage.add([replace(finding, **known)]))
    node.repair()
    assert bool(node.losses) is is_reported
