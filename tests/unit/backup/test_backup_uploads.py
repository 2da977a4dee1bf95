"""Copies at the destinations: stored later, again, or never twice, and read before they count."""

from __future__ import annotations

import logging
from dataclasses import replace
from functools import partial

import pytest
from backed_up import DAY_MS, BackedUp

from heroctl_core.backup.prune import Retention
from heroctl_core.backup.scheduler import UNREACHABLE_AFTER_S
from heroctl_core.catalogue.backup_records import Archive, Copy, CopyState, RunState, with_copy
from heroctl_core.config.retention_policy import Policy
from heroctl_core.errors import StorageDenied, StorageUnavailable
from heroctl_core.raft.interface import RaftStatus
from tests.harness.memory_storage import MemoryStorage

DOWN = StorageUnavailable("far: no answer")


def test_a_new_destination_has_the_newest_archive_at_once(node: BackedUp) -> None:
    """The next run may be a week away, and until then nothing would be there."""
    for _ in range(2):
        node.planner.run_due()
        node.store()
        node.clock.advance(DAY_MS / 1000)
    node.stores["new"] = MemoryStorage("new", node.clock)
    node.restart()
    node.store()
    assert node.copies()["new"] == "ok"
    assert [listed.name for listed in node.stores["new"].list()] == [node.newest.name]


def test_what_was_deleted_on_purpose_does_not_come_back(node: BackedUp) -> None:
    """Also the only archive of a destination, which looks as if it were new then."""
    node.planner.run_due()
    node.store()
    far = node.stores["far"]
    retention = Retention(node.node.replicator, node.backups, far, Policy(30, 1), node="memory")
    retention.prune_due()
    assert retention.delete([node.newest.name]).names == (node.newest.name,)
    node.store()
    assert list(far.list()) == []


def test_a_destination_that_is_down_gets_its_copy_later(
    node: BackedUp, caplog: pytest.LogCaptureFixture
) -> None:
    """An error in the log, the record and the count; the other destination does
    not wait, and the next try comes with a delay that grows."""
    node.stores["far"].failures["put"] = node.stores["far"].failures["head"] = DOWN
    node.planner.run_due()
    node.store()
    assert node.copies() == {"local@memory": "ok", "near": "ok", "far": "pending"}
    assert node.copy("far").error == "no answer"
    assert [r.levelno for r in caplog.records if "no good copy at far" in r.message] == [
        logging.ERROR
    ]
    assert node.tally.failures["far", "storage_unavailable"] == 1
    node.stores["far"].failures.clear()
    node.store()
    assert node.copies()["far"] == "pending"
    node.clock.advance(60)
    node.store()
    assert node.copies()["far"] == "ok" and node.copy("far").error is None


def test_a_copy_says_since_when_it_fails(node: BackedUp) -> None:
    """The patience of its alert counts from there: a destination may be younger than an archive."""
    node.planner.run_due()
    node.store()
    node.clock.advance(3600)
    node.stores["new"] = MemoryStorage("new", node.clock)
    node.stores["new"].failures["put"] = DOWN
    node.restart()
    began_ms = node.clock.time_ms()
    for _ in range(3):
        node.store()
        assert node.copy("new").failing_ms == began_ms
        node.clock.advance(3600)
    node.stores["new"].failures.clear()
    node.store()
    assert node.copies()["new"] == "ok" and node.copy("new").failing_ms is None


def test_an_upload_that_was_left_goes_on_after_a_restart(node: BackedUp) -> None:
    """Also when the node does not lead any more. What was stored before, but not on
    record, is not sent again."""
    node.planner.run_due()
    node.closing = True
    node.store()
    assert node.copies()["near"] == "pending"
    node.closing = False
    node.restart()
    archive = node.newest
    node.store()
    node.backups.change_archive(archive.name, lambda _: archive)
    for store in node.stores.values():
        store.failures["put"] = DOWN
    node.restart()
    node.store()
    assert node.copies() == {"local@memory": "ok", "near": "ok", "far": "ok"}


def test_a_copy_whose_answer_was_lost_is_not_stored_again(node: BackedUp) -> None:
    """It is there, and some stores take nothing twice: it would be pending for ever."""
    near, puts = node.stores["near"], list[str]()
    put = near.put

    def put_and_hang_up(name: str, *rest: object) -> None:
        puts.append(name)
        put(name, *rest)  # type: ignore[arg-type]
        raise DOWN

    near.put = put_and_hang_up  # type: ignore[assignment,method-assign]
    node.planner.run_due()
    node.store()
    assert node.copies()["near"] == "pending"
    node.clock.advance(60)
    node.store()
    assert node.copies()["near"] == "ok" and node.copy("near").opened_ms
    assert len(puts) == 1


def test_a_copy_that_is_damaged_is_stored_again(node: BackedUp) -> None:
    """The destination tells the right digest and has other bytes."""
    near = node.stores["near"]
    put = near.put

    def put_and_damage(name: str, *rest: object) -> None:
        put(name, *rest)  # type: ignore[arg-type]
        size = near.head(name).size_bytes
        near.damage(name, bytes(size))

    near.put = put_and_damage  # type: ignore[assignment,method-assign]
    node.planner.run_due()
    node.store()
    assert node.copies()["near"] == "pending" and node.copy("near").error
    near.put = put  # type: ignore[method-assign]
    node.clock.advance(60)
    node.store()
    assert node.copies()["near"] == "ok" and node.copy("near").opened_ms


def test_what_a_restore_test_found_damaged_is_stored_again_and_read_whole(node: BackedUp) -> None:
    """Also when another copy there was read a day ago: its digest was right all the time."""
    node.planner.run_due()
    node.store()
    node.clock.advance(DAY_MS / 1000)
    node.planner.run_due()
    node.store()
    assert node.copy("near").opened_ms is None
    near, name = node.stores["near"], node.newest.name
    near.damage(name, bytes(node.newest.size_bytes))
    damaged = Copy(CopyState.PENDING, node.clock.time_ms(), error="damaged")
    node.backups.change_archive(name, partial(with_copy, "near", damaged))
    node.store()
    assert node.copies()["near"] == "ok" and node.copy("near").opened_ms


def test_credentials_that_may_only_write_are_enough(node: BackedUp) -> None:
    """A destination takes nothing whose digest is another one, so what it took is a
    copy. It says that nobody could read it."""
    far = node.stores["far"]
    far.failures = dict.fromkeys(("head", "list", "get"), StorageDenied("far: denied"))
    node.planner.run_due()
    node.store()
    assert node.copies()["far"] == "ok" and node.copy("far").is_unread
    assert node.copies()["near"] == "ok" and not node.copy("near").is_unread


def test_a_copy_that_was_only_found_is_unverified_until_it_is_read(node: BackedUp) -> None:
    """Nobody here knows what was sent there; and it is not sent again."""
    node.planner.run_due()
    node.store()
    found = partial(with_copy, "far", Copy(CopyState.UNVERIFIED, 1))
    node.backups.change_archive(node.newest.name, found)
    far = node.stores["far"]
    far.failures = dict.fromkeys(("head", "list", "get"), StorageDenied("far: denied"))
    node.store()
    assert node.copies()["far"] == "unverified"
    far.failures["put"] = DOWN
    node.clock.advance(3600)
    node.store()
    assert node.copies()["far"] == "unverified"
    far.failures.clear()
    node.clock.advance(3600)
    node.store()
    assert node.copies()["far"] == "ok"


def made_by(node: BackedUp, name: str) -> Archive:
    """A backup that another node made, and has not stored anywhere else."""
    run = node.planner.run_due()
    assert run is not None
    archive = node.newest
    copies = {f"local@{name}": archive.copies["local@memory"], "near": archive.copies["near"]}
    archive = replace(archive, copies=copies)
    node.backups.change_archive(archive.name, lambda _: archive)
    node.backups.put_run(replace(run, node=name), run)
    return archive


def test_a_copy_that_nobody_can_store_is_a_failure(
    node: BackedUp, caplog: pytest.LogCaptureFixture
) -> None:
    """The node that had the file was removed before it stored it, or stored it again: `pending`
    would be a lie. What had been wrong stays on record, and another backup takes its place."""
    lost = made_by(node, "gone")
    damaged = replace(lost.copies["near"], error="damaged")
    node.backups.change_archive(lost.name, partial(with_copy, "near", damaged))
    node.clock.advance(1)
    again = node.planner.run_due()
    assert again is not None and (again.state, again.attempt) == (RunState.DONE, 2)
    assert again.archive == node.newest.name != lost.name
    [copy] = [a.copies["near"] for a in node.backups.archives() if a.name == lost.name]
    assert copy.state is CopyState.FAILED
    assert copy.error == "damaged; no member has the snapshot file any longer"
    assert "no member has the snapshot file any longer" in caplog.text


def test_a_backup_that_only_a_silent_node_has_is_made_anew(node: BackedUp) -> None:
    """Nobody knows whether its machine comes back. A node that only starts again stores it."""
    status, heard_s = node.node.replicator.status, 0.0

    def with_another() -> RaftStatus:
        own = status()
        member = replace(own.members[0], member_id="m2", name="n2", connected=False)
        return replace(own, members=(*own.members, replace(member, heard_s=heard_s)))

    node.node.replicator.status = with_another  # type: ignore[method-assign]
    made_by(node, "n2")
    heard_s = UNREACHABLE_AFTER_S - 1
    node.clock.advance(10)
    assert node.planner.run_due() is None
    heard_s = UNREACHABLE_AFTER_S
    node.clock.advance(10)
    again = node.planner.run_due()
    assert again is not None and (again.state, again.attempt) == (RunState.DONE, 2)
    assert node.copies() == {"local@memory": "ok", "near": "pending", "far": "pending"}
    given_up = node.backups.runs()[1]
    assert given_up.state is RunState.ABANDONED
    assert (
        given_up.error
        == "node n2 is unreachable, and not every destination has a copy of its snapshot"
    )
    node.clock.advance(10)
    assert node.planner.run_due() is None


def test_what_was_found_in_the_own_folder_is_read(node: BackedUp) -> None:
    """After a restore the records are gone, and retention finds the archives again, unverified."""
    node.planner.run_due()
    archive = node.newest
    unread = {"local@memory": Copy(CopyState.UNVERIFIED, 1)}
    found = replace(archive, run=None, copies=unread)
    node.backups.change_archive(archive.name, lambda _: found)
    node.store()
    assert node.copies() == {"local@memory": "ok"} and node.copy("local@memory").opened_ms


def test_only_one_archive_waits_for_a_destination_that_is_away(node: BackedUp) -> None:
    """With weeks of archives each look would take an hour. The newest is tried first,
    and all are stored when it is back."""
    near = node.stores["near"]
    near.failures["head"] = DOWN
    for _ in range(3):
        node.planner.run_due()
        node.clock.advance(DAY_MS / 1000)
    node.store()
    assert node.tally.failures["near", "storage_unavailable"] == 1
    assert node.copy("near").error is not None
    near.failures.clear()
    node.clock.advance(60)
    node.store()
    assert {a.copies["near"].state for a in node.backups.archives()} == {CopyState.OK}
