"""When a node's backup services restart, begin a restore test, and upload the last writes."""

from __future__ import annotations

import time
from contextlib import closing
from dataclasses import replace
from unittest.mock import Mock

import pytest

from heroctl_core.backup.continuous.final_upload import FinalUpload
from heroctl_core.backup.continuous.segment_writer import SegmentWriter
from heroctl_core.backup.continuous.service import ContinuousBackupService
from heroctl_core.backup.inventory.destination_records import update_destination_records
from heroctl_core.backup.runs.due_work import DueWork
from heroctl_core.backup.runs.scheduler import Scheduler
from heroctl_core.base.clock import SystemClock
from heroctl_core.base.threads.closing_timer import ClosingTimer
from heroctl_core.config import model
from heroctl_core.config.model import Backup, Cluster, Config, Continuous, Node, Storage
from heroctl_core.node.backups import assembly, services
from heroctl_core.node.backups.config_comparison import has_moved_destinations
from heroctl_core.node.backups.services import NodeBackups
from heroctl_core.raft.datadir.directory import DataDirectory
from heroctl_core.recovery.restore_tests.service import RestoreTests
from heroctl_core.services.backup_records.backup_records import (
    Archive,
    Copy,
    CopyState,
    RestoreTest,
    Run,
    RunState,
    Verdict,
)
from heroctl_core.services.backup_records.backup_store import change_damage
from heroctl_core.services.backup_records.damage import DamageFinding
from heroctl_core.services.backup_records.declarations import REHEARSAL, RESTORE_TESTS, STARTED_TEST
from heroctl_core.services.write_gate import WriteGate
from tests.harness.in_memory.memory_node import CLUSTER, MemoryNode
from tests.harness.polling import DEADLINE_S, wait

SCHEDULED = model.RestoreTest(enabled=True)


class Site:
    """An in-memory node with its backup services and the destination far."""

    def __init__(self, directory, data_dir):
        self.directory = directory
        self.node = node = MemoryNode(directory)
        block = Backup(enabled=True, continuous=Continuous())
        own = Node(name=CLUSTER, data_dir=data_dir.path)
        self.config = Config(cluster=Cluster(CLUSTER), node=own, backup=block)
        self.move_destination("first")
        update_destination_records(
            node.replicator, node.backups, self.config.backup.storage, CLUSTER
        )
        self.backups = NodeBackups(
            lambda: self.config,
            node.replicator,
            node.backups,
            lambda: node.snapshot,
            node._keyring,
            node._keys,
            data_dir,
            SystemClock(),
            advance=lambda _: None,
            check_not_replaced=lambda _: None,
            check_before_segment=lambda _: None,
        )

    def configure(self, **changes):
        self.config = replace(self.config, backup=replace(self.config.backup, **changes))

    def move_destination(self, name):
        (path := self.directory / name).mkdir()
        self.configure(storage=(Storage("local", "far", path=path),))

    def set_status(self, **changes):
        status = replace(self.node.replicator.status(), **changes)
        self.node.replicator.status = lambda: status


def start_timer():
    return ClosingTimer(time.monotonic(), 0)


@pytest.fixture
def site(tmp_path, monkeypatch):
    monkeypatch.setattr(Scheduler, "start", lambda _: None)  # No snapshot is taken.
    data_dir = DataDirectory.open(tmp_path / "data", node_name=CLUSTER, cluster_name=CLUSTER)
    site = Site(tmp_path, data_dir)
    with closing(data_dir):
        yield site
        site.backups.close(start_timer(), 0, None)


@pytest.fixture
def begin_due(monkeypatch):
    monkeypatch.setattr(RestoreTests, "begin_due", mock := Mock())
    return mock


@pytest.fixture
def final_upload(monkeypatch):
    monkeypatch.setattr(FinalUpload, "wait", mock := Mock())
    return mock


def test_reload_with_the_same_settings_interrupts_no_backup(site):
    site.backups.start()
    running = site.backups.services
    site.configure()
    site.backups.restart_if_needed()
    assert site.backups.services is running


def test_reload_turns_continuous_backup_off_and_on(site):
    site.backups.start()
    site.configure(continuous=None)
    site.backups.restart_if_needed()
    assert site.backups.services.continuous is None
    site.configure(continuous=Continuous())
    site.backups.restart_if_needed()
    assert site.backups.services.continuous is not None


def test_new_destination_does_not_inherit_the_progress_of_the_old_one(site, monkeypatch):
    site.backups.start()
    wait(lambda: site.backups.services.continuous.lags)
    monkeypatch.setattr(SegmentWriter, "update_lag", lambda _: None)
    site.move_destination("second")
    site.backups.restart_if_needed()
    assert site.backups.services.continuous.lags == ()


def test_restart_that_close_overtakes_does_not_mark_the_destination_as_moved(site, monkeypatch):
    site.backups.start()
    monkeypatch.setattr(Scheduler, "close", lambda _: site.backups.prevent_restarts())
    monkeypatch.setattr(site.backups.move_markers, "mark_dropped", mark := Mock())
    site.move_destination("second")
    site.backups.restart_if_needed()
    assert not mark.called


def test_restart_that_close_overtakes_does_not_clean_the_spool(site, monkeypatch):
    """Another process may own the data directory by then."""
    monkeypatch.setattr(assembly, "open_scheduler", lambda *_: site.backups.prevent_restarts())
    monkeypatch.setattr(assembly, "Spool", spool := Mock(wraps=assembly.Spool))
    site.configure(retention_days=40)
    site.backups.restart_if_needed()
    assert not spool.called


def test_rehearsal_runs_no_scheduled_restore_test(site, begin_due):
    site.configure(test_restore=SCHEDULED)
    site.backups.begin_restore_test()
    assert begin_due.call_count == 1
    REHEARSAL.write(site.node.backups, {"since_ms": 1})
    site.backups.begin_restore_test()
    assert begin_due.call_count == 1


@pytest.mark.parametrize("is_enabled", [True, False])
def test_failed_restore_test_is_repeated_only_while_backups_are_on(site, begin_due, is_enabled):
    failed = RestoreTest(1, 2, Verdict.FAILED)
    RESTORE_TESTS[failed.name].write(site.node.backups, failed)
    site.configure(enabled=is_enabled)
    site.backups.begin_restore_test()
    assert begin_due.called is is_enabled


def test_interrupted_restore_test_is_settled_after_its_schedule_is_removed(site):
    member = site.node.replicator.status().member_id
    started = {"member": member, "node": CLUSTER, "started_ms": 1, "scheduled_ms": 1}
    STARTED_TEST.write(site.node.backups, started)
    site.backups.begin_restore_test()
    assert STARTED_TEST.read(site.node.backups) is None


@pytest.mark.parametrize(
    ("is_enabled", "role", "updates_records"),
    [(False, "leader", True), (False, "follower", False), (True, "leader", False)],
)
def test_restore_test_waits_for_the_records_of_a_moved_destination(
    site, begin_due, is_enabled, role, updates_records
):
    """With backups on, the scheduler updates them, because it keeps those that still apply."""
    site.configure(enabled=is_enabled, test_restore=SCHEDULED)
    site.set_status(role=role)
    site.move_destination("second")
    site.backups.begin_restore_test()
    assert not begin_due.called
    assert has_moved_destinations(site.node.backups, site.config) is not updates_records


def test_restore_test_does_not_begin_if_a_reload_has_just_moved_the_destination(
    site, begin_due, monkeypatch
):
    def check_and_reload(*arguments):
        has_moved = has_moved_destinations(*arguments)
        site.move_destination("second")
        return has_moved

    site.configure(test_restore=SCHEDULED)
    monkeypatch.setattr(services, "has_moved_destinations", check_and_reload)
    site.backups.begin_restore_test()
    assert not begin_due.called


def test_point_in_time_recovery_starts_a_check_for_conflicting_backups(site, monkeypatch):
    monkeypatch.setattr(Scheduler, "request_timeline_check", request := Mock())
    site.backups.start()
    site.backups.locate_for_recovery(flush=False)
    assert request.called


def test_node_without_a_cluster_has_no_first_snapshot(site):
    site.set_status(lineage=())
    assert not site.backups.request_first_snapshot()


@pytest.mark.parametrize(
    ("fencing", "write", "is_needed"),
    [
        ("serving", None, True),
        ("unconfirmed", None, False),
        ("unconfirmed", "applied", True),
        ("unconfirmed", "pending", True),
    ],
)
def test_only_an_unconfirmed_node_without_writes_skips_the_last_upload(
    site, final_upload, monkeypatch, fencing, write, is_needed
):
    monkeypatch.setattr(ContinuousBackupService, "start", lambda _: None)
    site.set_status(fencing=fencing)
    site.backups.start()
    gate = WriteGate(site.node.replicator)
    if write == "applied":
        site.node.settings.put("a", 1)
    elif write == "pending":
        site.node.replicator.stall()
        gate.propose(b"command", b"request")
    site.backups.store_last_writes(gate, start_timer(), DEADLINE_S)
    assert final_upload.called is is_needed


@pytest.mark.parametrize("is_damaged", [False, True])
def test_closing_node_warns_if_its_only_snapshot_is_damaged(site, monkeypatch, caplog, is_damaged):
    monkeypatch.setattr(ContinuousBackupService, "start", lambda _: None)
    site.backups.start()
    now_ms = site.node.replicator.clock_ms()
    site.node.backups._put_run(Run(now_ms, now_ms, CLUSTER, "m1", state=RunState.DONE, archive="a"))
    archive = Archive("a", "c", 1, 1, 1, 1, "ab", copies={"far": Copy(CopyState.OK, 1)})
    site.node.backups._change_archive("a", lambda _: archive)
    if is_damaged:
        finding = DamageFinding("snapshot", "a", 1, 0, 1, 1, "verification")
        change_damage(site.node.backups, "far", lambda damage: damage.add([finding]))
    assert site.backups.request_first_snapshot()  # Damage must not delay the next start.
    site.backups.close(start_timer(), 0, None)
    assert ("before its due snapshot is stored intact" in caplog.text) is is_damaged


@pytest.mark.parametrize(
    ("situation", "does_work", "warns"),
    [
        ("sole", True, True),
        ("interrupted", False, True),
        ("hanging", False, True),
        ("unconfirmed", False, True),
        ("rehearsal", False, False),
        ("peers", False, False),
        ("members", False, False),
    ],
)
def test_only_a_sole_node_waits_for_its_due_work(
    site, monkeypatch, caplog, situation, does_work, warns
):
    monkeypatch.setattr(ContinuousBackupService, "start", lambda _: None)
    monkeypatch.setattr(DueWork, "finish", finish := Mock())
    is_hanging = situation == "hanging"
    monkeypatch.setattr(ContinuousBackupService, "has_hanging_destination", lambda _: is_hanging)
    match situation:
        case "unconfirmed":
            site.set_status(fencing="unconfirmed")
        case "rehearsal":
            monkeypatch.setattr(type(site.node.replicator.machine), "is_rehearsal", True)
        case "peers":
            raft = replace(site.config.raft, peers={"other": "10.0.0.2:7101"})
            site.config = replace(site.config, raft=raft)
        case "members":
            site.set_status(members=site.node.replicator.status().members * 2)
    site.backups.start()
    site.backups.close(start_timer(), 0, None if situation == "interrupted" else DEADLINE_S)
    assert finish.called is does_work
    assert ("before its due snapshot" in caplog.text) is warns


def test_close_does_not_wait_for_an_uploader_that_an_interrupted_close_has_stopped(
    site, final_upload, monkeypatch
):
    site.backups.start()
    monkeypatch.setattr(Scheduler, "close", Mock(side_effect=[KeyboardInterrupt, None]))
    with pytest.raises(KeyboardInterrupt):
        site.backups.close(start_timer(), 0, None)
    site.backups.store_last_writes(WriteGate(site.node.replicator), start_timer(), DEADLINE_S)
    assert not final_upload.called
