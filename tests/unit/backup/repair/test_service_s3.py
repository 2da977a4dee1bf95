"""Tests for self-repair at a real S3 server with restrictive policies."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from heroctl_core.backup.repair import location_check
from heroctl_core.services.backup_records.backup_records import Copy, Run, RunState
from heroctl_core.services.backup_records.failed_checks import find_failed_checks
from tests.harness.backups.repairing_node import DAY_S, HOUR_S, RepairingNode, flip_byte
from tests.harness.injectors.s3_faults import Fault, S3Faults, s3_faults
from tests.harness.servers.s3_server import s3_server

pytestmark = pytest.mark.process

DENIED = Fault(403, "AccessDenied")


@pytest.fixture
def proxy(tmp_path: Path) -> Iterator[S3Faults]:
    (tmp_path / "s3").mkdir()
    with s3_server(tmp_path / "s3") as server, s3_faults(server) as proxy:
        yield proxy


@pytest.fixture
def node(tmp_path: Path, proxy: S3Faults) -> RepairingNode:
    node = RepairingNode(tmp_path, proxy.server.storage())
    node.save()
    node.write("a", "b")
    return node


@pytest.fixture
def objects(node: RepairingNode, proxy: S3Faults) -> dict[Path, bytes]:
    """Return the content of each file in the bucket."""
    paths = sorted(proxy.server.directory.rglob("heroctl-*"))
    return {path: path.read_bytes() for path in paths}


def test_key_that_cannot_delete_is_enough(
    node: RepairingNode, proxy: S3Faults, objects: dict[Path, bytes]
) -> None:
    proxy.plan_fault("^DELETE", DENIED, times=100)
    missing, *damaged = objects
    missing.unlink()
    for path in damaged:
        flip_byte(path)
    node.repair(HOUR_S)
    assert {path: path.read_bytes() for path in objects} == objects
    assert not node.has_findings


def test_bucket_that_forbids_overwrites_gets_a_snapshot(
    node: RepairingNode, proxy: S3Faults, objects: dict[Path, bytes]
) -> None:
    proxy.writes_once = True
    flip_byte(next(iter(objects)))
    node.repair(HOUR_S)
    node.save()
    node.repair()
    assert [finding.lost_until for finding in node.list_findings("far")] == [node.newest.revision]
    proxy.requests.clear()
    node.repair(HOUR_S)
    assert not any(request.startswith("PUT") for request in proxy.requests)


def test_write_only_key_costs_two_requests_for_each_check(
    node: RepairingNode, proxy: S3Faults
) -> None:
    proxy.plan_fault("^(GET|HEAD)", DENIED, times=100)
    node.declare_write_only("far")
    node.take_snapshot()
    proxy.requests.clear()
    for _ in range(10):
        node.repair(60)
    assert len(proxy.requests) == 4 and not node.has_findings
    assert node.newest.copies["far"].error is None


def take_scheduled_snapshot(node: RepairingNode) -> Copy:
    """Return the copy at far of the next day's snapshot, after its check."""
    previous = node.newest.name
    node.clock.advance(DAY_S)
    node.save()
    node.repair(HOUR_S)
    assert node.newest.name != previous and not node.backups.runs()[0].by_hand
    return node.copy("far")


def test_declaration_ends_the_failed_check_of_a_key_that_may_use_head_but_not_get(
    node: RepairingNode, proxy: S3Faults
) -> None:
    proxy.plan_fault("^GET [^?]*/heroctl-", DENIED, times=1000)
    node.repair(HOUR_S)
    assert "far" in find_failed_checks(node.backups.archives())
    assert not take_scheduled_snapshot(node).is_unread  # The denial may be a mistake.
    assert "far" in find_failed_checks(node.backups.archives())
    node.declare_write_only("far")
    node.take_snapshot()
    assert node.copy("far").is_unread and take_scheduled_snapshot(node).is_unread
    assert not find_failed_checks(node.backups.archives())
    proxy.clear_faults()
    node.take_snapshot()
    assert not node.copy("far").is_unread


@pytest.mark.parametrize("requester", ["self-repair", "key change", "restore", "alice"])
def test_no_run_accepts_a_denied_get(node: RepairingNode, proxy: S3Faults, requester: str) -> None:
    proxy.plan_fault("^GET [^?]*/heroctl-", DENIED, times=1000)
    node.repair(HOUR_S)
    now_ms = node.node.replicator.clock_ms()
    run = Run(now_ms, now_ms, "", "", by_hand=True, state=RunState.REQUESTED, by=requester)
    node.backups._put_run(run)
    node.save()
    node.repair(HOUR_S)
    assert node.backups.runs()[0].archive == node.newest.name
    assert "far" in find_failed_checks(node.backups.archives())


def test_declaration_ends_the_failed_first_upload_of_a_key_that_may_use_head_but_not_get(
    tmp_path: Path, proxy: S3Faults
) -> None:
    proxy.plan_fault("^GET [^?]*/heroctl-", DENIED, times=1000)
    node = RepairingNode(tmp_path, proxy.server.storage())
    node.save()
    assert node.copy("far").error is not None
    node.declare_write_only("far")
    node.take_snapshot()
    node.repair(HOUR_S)
    assert node.copy("far").is_unread and node.copy("far").error is None
    assert take_scheduled_snapshot(node).is_unread


def test_check_gives_up_a_request_after_the_retry_period(
    node: RepairingNode, proxy: S3Faults, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(location_check, "_RETRY_PERIOD_S", 0)
    proxy.plan_fault("^GET", Fault(503, "SlowDown"), times=1)
    node.repair()
    assert "SlowDown" in str(node.copy("far").error)
