"""Backup runs of one node, with real archives and a manual clock."""

from __future__ import annotations

import logging
import resource
import tempfile
import threading
from dataclasses import replace

import pytest
from backed_up import DAY_MS, BackedUp

from heroctl_core.backup.object_metadata import build_metadata
from heroctl_core.backup.scheduler import DestinationTasks, RunPlanner, Scheduler
from heroctl_core.base.codec import unpack
from heroctl_core.base.schedule import Schedule, jitter_ms
from heroctl_core.catalogue.backup_records import CopyState, Run, RunState
from heroctl_core.crypto.sealed import Keyring
from heroctl_core.errors import StorageUnavailable
from heroctl_core.recovery.content import read_content
from heroctl_core.snapshot.archive import open_archive, outline
from heroctl_core.state.commands import PutSecret
from heroctl_core.state.extensions import Extension
from heroctl_core.state.secrets import list_ciphertexts, read_data_key_id
from tests.harness.memory_node import KEY


def test_failures_are_counted_from_zero(node: BackedUp) -> None:
    """Prometheus sees no rise where a series begins with its first failure."""
    assert node.tally.failures["near", "storage_unavailable"] == 0
    assert ("near", "storage_unavailable") in node.tally.failures


def test_a_run_makes_an_archive_that_every_destination_gets(node: BackedUp) -> None:
    """Copy 1 stays on the node; the others are confirmed, and the first one is opened."""
    node.node.jobs.put("web", {"image": "app:2"})
    run = node.planner.run_due()
    assert run is not None and run.state is RunState.DONE
    assert node.copies() == {"local@memory": "ok", "near": "pending", "far": "pending"}
    node.store()
    assert node.copies() == {"local@memory": "ok", "near": "ok", "far": "ok"}
    assert node.copy("near").verified_ms and node.copy("near").opened_ms
    with open_archive(node.folder / node.newest.name, [KEY]) as archive:
        assert [key for key, _ in archive.records("jobs")] == ["web"]
    assert node.planner.run_due() is None
    assert node.backups.runs() == [run]


def test_a_hook_that_fails_after_the_save_costs_no_backup(
    node: BackedUp, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    """The archive is verified by then; what failed is in the log."""

    def fail(_: int) -> None:
        raise LookupError("nobody to tell")

    hooked = Extension("hooked", lambda *_: {}, after_save=fail)
    monkeypatch.setattr(node.node.snapshot, "_extensions", [hooked])
    run = node.planner.run_due()
    assert run is not None and run.state is RunState.DONE
    assert node.copies()["local@memory"] == "ok"
    assert "the after_save hook of extension hooked failed" in caplog.text


def test_backups_need_no_folder_for_temporary_files(
    node: BackedUp, monkeypatch: pytest.MonkeyPatch
) -> None:
    """TMPDIR may be read-only or full. What is under way is in the data folder, whose
    room is watched."""
    monkeypatch.setattr(tempfile, "tempdir", "/proc/nowhere")
    node.planner.run_due()
    node.store()
    assert node.copies() == {"local@memory": "ok", "near": "ok", "far": "ok"}
    assert node.copy("near").opened_ms


def test_a_full_disk_here_is_told_by_its_name(node: BackedUp) -> None:
    """The copy is stored, and there is no room to open it: no word of a defect, but what to do."""
    node.planner.run_due()
    before = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (100, before[1]))
    try:
        node.store()
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, before)
    assert "opened-near: file too large" in str(node.copy("near").error)


def test_each_time_of_the_schedule_makes_another_archive(node: BackedUp) -> None:
    """A name of its own. The second one is not opened within a week."""
    for _ in range(2):
        node.planner.run_due()
        node.store()
        node.clock.advance(DAY_MS / 1000)
    assert len({archive.name for archive in node.backups.archives()}) == 2
    assert node.copy("near").verified_ms and node.copy("near").opened_ms is None


def test_a_run_begins_when_it_is_due(node: BackedUp) -> None:
    """To the second, jitter included, though nothing is read while nothing changes."""
    schedule, cluster_id = Schedule("0 3 * * *"), node.node.replicator.status().cluster_id
    planner = RunPlanner(node.node.replicator, node.backups, node.runner, schedule, jitter_s=600)
    planner.run_due()
    now_ms = node.clock.time_ms()
    due_ms = next(schedule.iter_due_after(now_ms))
    late_ms = jitter_ms(cluster_id, due_ms, 600)
    assert late_ms % 10_000 > 1000, "not where the records are read anyway"
    node.clock.advance((due_ms + late_ms - now_ms) / 1000 - 1)
    assert [planner.run_due(), planner.run_due()] == [None, None]
    node.clock.advance(1.001)
    run = planner.run_due()
    assert run is not None and run.scheduled_ms == due_ms


def test_a_failed_run_is_loud_and_tried_again(
    node: BackedUp, caplog: pytest.LogCaptureFixture
) -> None:
    """The log has an error, the record the reason; nothing half is left."""
    node.folder.chmod(0o500)
    node.folder.rename(node.folder.with_name("gone"))
    run = node.planner.run_due()
    assert run is not None and run.state is RunState.FAILED and "does not exist" in str(run.error)
    assert [r.levelno for r in caplog.records] == [logging.ERROR]
    assert node.backups.archives() == [] and node.planner.run_due() is None
    node.folder.with_name("gone").rename(node.folder)
    node.folder.chmod(0o700)
    node.clock.advance(60)
    again = node.planner.run_due()
    assert again is not None and (again.state, again.attempt) == (RunState.DONE, 2)


def test_a_destination_that_cannot_be_examined_keeps_no_backup_waiting(
    node: BackedUp, caplog: pytest.LogCaptureFixture
) -> None:
    """The log says what is wrong where, and no more."""
    looked, closing = threading.Event(), threading.Event()

    def look() -> None:
        looked.set()
        raise StorageUnavailable("far: no answer")

    scheduler = Scheduler(node.planner, [DestinationTasks("far", [look])], closing, node.tally)
    scheduler.start()
    assert looked.wait(10)
    scheduler.close()
    assert "a backup task failed for far: no answer" in caplog.messages


def test_nothing_begins_without_a_quorum(node: BackedUp) -> None:
    """It is made up for once when the quorum is back. And only one at a time."""
    node.node.replicator.go_read_only()
    assert node.planner.run_due() is None
    node.clock.advance(3 * DAY_MS / 1000)
    assert node.planner.run_due() is None
    node.node.replicator.go_normal()
    assert node.planner.run_due() is not None and node.planner.run_due() is None


def test_a_new_leader_gives_up_what_the_old_one_began(node: BackedUp) -> None:
    """And takes a new one at once."""
    lost = node.planner.run_due()
    assert lost is not None
    running = replace(lost, state=RunState.RUNNING, member="other", node="n2", archive=None)
    node.backups.put_run(running, lost)
    again = node.planner.run_due()
    assert again is not None and (again.attempt, again.state) == (2, RunState.DONE)
    given_up = node.backups.runs()[1]
    assert (
        given_up.state is RunState.ABANDONED and given_up.error == "node n2 did not finish the run"
    )


def test_a_state_that_went_back_replaces_no_good_backup(node: BackedUp) -> None:
    """The copy is refused with a reason and a way out; a run by hand may accept it."""
    for name in ("a", "b", "c"):
        node.node.jobs.put(name, {})
    node.planner.run_due()
    node.store()
    newest = node.newest
    ahead = newest.name.replace(f"-r{newest.revision}-", f"-r{newest.revision + 900}-")
    source = node.folder / newest.name
    told = {**build_metadata(outline(source)), "revision": str(newest.revision + 900)}
    node.stores["near"].put(ahead, source, told)
    node.stores["far"].put(ahead, source, {})  # it has the name alone, which stops nothing
    node.clock.advance(DAY_MS / 1000)
    node.planner.run_due()
    node.store()
    assert node.copies() == {"local@memory": "ok", "near": "failed", "far": "ok"}
    assert "the cluster was rolled back; " in str(node.copy("near").error)
    assert "--accept-older" in str(node.copy("near").error)
    now_ms = node.clock.time_ms() + 5000
    node.clock.advance(5)
    asked = Run(now_ms, now_ms, "memory", "m1", by_hand=True, accepts_older=True)
    node.backups.put_run(replace(asked, state=RunState.REQUESTED))
    node.planner.run_due()
    node.store()
    assert node.newest.accepts_older and node.copy("near").state is CopyState.OK


def test_a_secret_that_does_not_open_stops_backups_until_it_is_put_again(node: BackedUp) -> None:
    """Nobody can mend its former version then: it is left out, which the record says."""
    node.node.secrets.put("db", b"first")
    node.node.submit(PutSecret("db", Keyring.create().seal("db", b"lost"), {}, None)).result()
    run = node.planner.run_due()
    assert run is not None and run.state is RunState.FAILED and run.error is not None
    assert run.error.startswith("secret db is sealed") and "heroctl secret put" in run.error
    node.node.secrets.put("db", b"third")
    node.clock.advance(DAY_MS / 1000)
    run = node.planner.run_due()
    assert run is not None and run.state is RunState.DONE
    assert run.error is not None and "cannot be decrypted: db version 2;" in run.error
    with open_archive(node.folder / node.newest.name, [KEY]) as archive:
        found = read_content(archive, [KEY])
    fields = unpack(found.view.get("secrets", "db") or b"")
    assert [unpack(old)["version"] for old in fields["history"]] == [1]
    assert [read_data_key_id(sealed) for sealed in list_ciphertexts(fields)] == [
        found.keyring.active
    ] * 2
