"""Tests for what one round of verification reads, and for the errors that fail the check."""

from dataclasses import replace

import pytest

from heroctl_core.backup.inventory.catalog import Location
from heroctl_core.backup.repair import verification
from heroctl_core.backup.repair.reading import ObjectReader
from heroctl_core.errors import FileFault, PermissionMissing, StorageDenied, StorageUnavailable
from heroctl_core.services.backup_records.backup_records import Copy, CopyState
from heroctl_core.services.backup_records.declarations import CHANGES
from tests.harness.backups.repairing_node import HOUR_S, RepairingNode, fail_with, record_reads
from tests.harness.in_memory.memory_node import KEY

VERIFIED = Copy(CopyState.OK, 1, verified_ms=1)
WRITE_ONLY = Copy(CopyState.OK, 1)
DENIED = PermissionMissing("denied")
ARCHIVED = StorageDenied("archived")
RESET = StorageUnavailable("connection reset")


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    """Return a node with two snapshots and two later segments. A round does not change it."""
    node = RepairingNode(tmp_path_factory.mktemp("verification"))
    node.save()
    node.take_snapshot()
    node.write("a", "b")
    node.clock.advance(HOUR_S)
    return node


def run_round(node, copy=VERIFIED, *, is_directory=False):
    """Verify near, with `copy` as the record of each snapshot there."""
    facts = node.repairs[0].read_facts()
    archives = [
        replace(archive, copies={"near": copy} if copy else {}) for archive in facts.archives
    ]
    result = verification.VerificationRound(
        Location(node.stores["near"], node.changes["near"], is_directory=is_directory),
        ObjectReader([KEY], node.root),
        replace(facts, archives=archives),
        CHANGES["near"].read(node.backups),
    )
    result.compare_listings()
    result.continue_pass(None, every_days=1)
    return result


@pytest.mark.parametrize(
    ("error", "copy", "failure"),
    [
        (RESET, VERIFIED, RESET),
        (DENIED, VERIFIED, DENIED),
        (DENIED, WRITE_ONLY, None),
        (ARCHIVED, WRITE_ONLY, ARCHIVED),
        (FileFault("this node's disk is full"), VERIFIED, None),
    ],
)
def test_failed_download_counts_unless_it_is_expected_or_local(
    node, monkeypatch, error, copy, failure
):
    monkeypatch.setattr(node.stores["near"], "get", fail_with(error))
    assert run_round(node, copy).failure is failure


@pytest.mark.parametrize(
    ("error", "is_directory", "failure"),
    [(RESET, False, None), (RESET, True, RESET), (ARCHIVED, False, ARCHIVED)],
)
def test_large_download_is_excused_only_by_a_poor_link(
    node, monkeypatch, error, is_directory, failure
):
    monkeypatch.setattr(verification, "_REPEATED_BYTES_MAX", 1)
    monkeypatch.setattr(node.stores["near"], "get", fail_with(error))
    assert run_round(node, is_directory=is_directory).failure is failure


def test_outage_ends_the_round_after_one_download(node, monkeypatch):
    monkeypatch.setattr(node.changes["near"], "get", fail_with(RESET))
    reads = record_reads(node, monkeypatch)
    run_round(node)
    assert reads == [node.list_segment_files()[-1].name]


def test_only_the_first_segment_and_the_newest_snapshot_may_exceed_the_budget(node, monkeypatch):
    monkeypatch.setattr(verification, "ROUND_BYTES", 1)
    reads = record_reads(node, monkeypatch)
    run_round(node)
    assert reads == [node.list_segment_files()[-1].name, node.newest.name]


def test_write_only_key_need_not_list_the_segments(node, monkeypatch):
    monkeypatch.setattr(node.changes["near"], "list", fail_with(DENIED))
    assert run_round(node, WRITE_ONLY).take_findings() == []


def test_missing_snapshot_that_has_returned_must_be_examined(node):
    findings = run_round(node, Copy(CopyState.MISSING, 1)).take_findings()
    assert node.newest.name in {finding.name for finding in findings}


def test_segments_without_a_recorded_snapshot_are_not_judged(node):
    assert run_round(node, copy=None).take_findings() == []
