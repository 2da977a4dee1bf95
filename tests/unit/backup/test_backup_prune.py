"""What retention does at real destinations: a folder, and an S3 server over TLS."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from functools import partial
from pathlib import Path

import pytest
from shop_backups import NOW_MS, OURS, THEIRS, Shop, names_at, outline_of

from heroctl_core.backup.names import strip_version
from heroctl_core.backup.retention import DAY_MS
from heroctl_core.backup.storage.base import BackupStorage, ObjectHead
from heroctl_core.backup.storage.factory import open_storage
from heroctl_core.base.codec import pack
from heroctl_core.catalogue.backup_records import Copy, CopyState, with_copy
from heroctl_core.config import model
from heroctl_core.errors import StorageDenied, StorageUnavailable
from heroctl_core.state.backups import PAUSED
from heroctl_core.state.cluster_commands import PutBackupRecord
from tests.harness.memory_storage import MemoryStorage
from tests.harness.minio_server import run_minio
from tests.harness.old_rows import store
from tests.harness.s3_server import S3Server, s3_server


@pytest.fixture
def shop(tmp_path: Path) -> Shop:
    return Shop(tmp_path)


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[S3Server]:
    with s3_server(tmp_path_factory.mktemp("s3")) as running:
        yield running


@pytest.fixture(params=["local", "s3"])
def storage(request: pytest.FixtureRequest, tmp_path: Path) -> BackupStorage:
    """Each test has a prefix or a folder of its own."""
    if request.param == "s3":
        server: S3Server = request.getfixturevalue("server")
        return open_storage(server.storage("far", prefix=f"{tmp_path.name}/"))
    (tmp_path / "far").mkdir()
    return open_storage(model.Storage("local", "far", path=tmp_path / "far"))


def test_a_new_verified_backup_lets_old_ones_go(shop: Shop, storage: BackupStorage) -> None:
    """Objects and their records; once for each run."""
    names = shop.fill(storage, range(7))
    retention = shop.retention(storage)
    retention.prune_due()
    assert names_at(storage) == set(names[:5])
    assert shop.backups.pruned()["far"].deleted == 2
    old = shop.put(storage, outline_of(50))
    retention.prune_due()
    assert old in names_at(storage)
    left = {archive.name: set(archive.copies) for archive in shop.backups.archives()}
    assert left[names[0]] == {"local@n1", "far"}
    assert left[names[6]] == {"local@n1"}


@pytest.mark.parametrize("name", ["archive/new", "run/new", "test/new"])
def test_nothing_is_deleted_while_a_record_cannot_be_decoded(shop: Shop, name: str) -> None:
    """It may be a failed run or restore test that a newer release wrote."""
    storage = MemoryStorage("far")
    names = shop.fill(storage, range(7))
    store(shop, PutBackupRecord(name, pack({"state": "new", "verdict": "new"}), 0))
    shop.retention(storage).prune_due()
    assert names_at(storage) == set(names)
    assert f"cannot decode backup record {name}" in str(shop.backups.pruned()["far"].warning)


@pytest.mark.parametrize("is_clock_ahead", [False, True])
def test_a_time_that_is_ahead_makes_no_backup_old(shop: Shop, *, is_clock_ahead: bool) -> None:
    """Neither the state's, for years after one wrong clock, nor that of this machine: what is a day
    old stays, however few others would go with it."""
    storage, now_ms = MemoryStorage("far"), shop.clock.time_ms()
    names = shop.fill(storage, range(5))
    if is_clock_ahead:
        shop.replicator.time_ms = lambda: now_ms  # type: ignore[method-assign]
    shop.clock.advance(2 * 24 * 3600)
    if not is_clock_ahead:
        shop.backups.change("note", lambda _: {})
        shop.clock.set_time_ms(now_ms)
    assert shop.retention(storage).plan().deletes == ()
    assert names_at(storage) == set(names)


def test_objects_of_others_stay(shop: Shop, storage: BackupStorage, tmp_path: Path) -> None:
    """Another cluster's in the same place, one whose metadata say that it is
    another's although its name does not, and a file of somebody."""
    shop.fill(storage, range(6))
    theirs = shop.put(storage, outline_of(99, THEIRS))
    disguised = outline_of(98)
    name = shop.put(storage, disguised)
    note = tmp_path / "note"
    note.write_text("keep this")
    storage.put(name, note, {"cluster-id": THEIRS})
    storage.put("notes.txt", note, {})
    plan = shop.retention(storage).plan()
    assert name in plan.deletes
    done = shop.retention(storage).delete(plan.deletes)
    assert done.skipped == {name: "its metadata does not show that it belongs to this cluster"}
    assert {theirs, name, "notes.txt"} <= names_at(storage)


def test_a_cluster_whose_id_begins_like_ours_is_another_one(shop: Shop) -> None:
    """A name has only the first digits of the id; the metadata have all."""
    storage = MemoryStorage("far")
    shop.fill(storage, range(6))
    twin = shop.put(storage, outline_of(99, OURS[:12] + "ff" * 10))
    shop.retention(storage).prune_due()
    assert twin in names_at(storage)


def test_each_destination_waits_for_its_own_copy(shop: Shop) -> None:
    """A new backup that is verified elsewhere lets nothing go here."""
    storage = MemoryStorage("far")
    shop.fill(storage, range(1, 8))
    newest = shop.remember(outline_of(0), local=CopyState.OK, far=CopyState.PENDING)
    shop.clock.advance(1)
    shop.ran(newest.name)
    shop.retention(storage).prune_due()
    assert len(names_at(storage)) == 7


def test_many_go_without_a_look_at_the_runs_for_each(
    shop: Shop, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Each deletion changes the records, so all of them would be read again: for thousands of old
    backups that takes most of the time."""
    storage = MemoryStorage("far")
    names, looks, runs = shop.fill(storage, range(12)), [], shop.backups.runs
    monkeypatch.setattr(shop.backups, "runs", lambda: looks.append(1) or runs())
    retention = shop.retention(storage)
    assert retention.delete(names[2:]).names == tuple(names[2:])
    assert len(looks) == 1


def test_a_paused_cluster_deletes_nothing(shop: Shop) -> None:
    """After a restore somebody has to look first."""
    storage = MemoryStorage("far")
    shop.fill(storage, range(7))
    retention = shop.retention(storage)
    shop.backups.change(PAUSED, lambda _: {})
    retention.prune_due()
    assert len(names_at(storage)) == 7
    shop.backups.change(PAUSED, lambda _: None)
    retention.prune_due()
    assert len(names_at(storage)) == 5


@pytest.mark.system
def test_former_versions_go_when_they_are_asked_for(shop: Shop, tmp_path: Path) -> None:
    """In a bucket with versions a deletion frees nothing; what is locked stays with its reason."""
    with run_minio(tmp_path) as running:
        storage = open_storage(running.create_bucket("kept", versions=True).storage())
        names = shop.fill(storage, range(8))
        retention = shop.retention(storage)
        done = retention.delete(retention.plan().deletes)
        assert set(done.names) == set(names[5:]) and done.keeps_versions
        storage.delete(names[1])  # by somebody who should not
        plan = retention.plan_versions()
        assert {strip_version(name) for name in plan.deletes} == set(names[5:])
        assert not retention.delete(plan.deletes).keeps_versions
        assert [strip_version(listed.name) for listed in storage.list_versions()] == [names[1]]
        locked = open_storage(running.create_bucket("locked", lock_days=1).storage())
        name = shop.put(locked, outline_of(9))
        locked.delete(name)
        [version] = [listed.name for listed in locked.list_versions()]
        assert "locked until" in shop.retention(locked).delete([version]).skipped[version]


def test_more_objects_than_a_page_below_a_prefix(shop: Shop, server: S3Server) -> None:
    """The old one stands behind a thousand others, and the same name exists beside the
    prefix."""
    storage = open_storage(server.storage("far", prefix="shop/eu/"))
    names = shop.fill(storage, range(5))
    old = shop.put(storage, outline_of(5))
    folder = server.directory / "shop" / "eu"
    (folder.parent / old).write_bytes(b"beside")
    others = [folder / f"a-{number:04}" for number in range(1000)]
    for path in others:
        path.touch()
    plan = shop.retention(storage).plan()
    for path in others:  # the server would read all of them for each call
        path.unlink()
    assert plan.deletes == (old,)
    assert len(plan.verdicts) == 1006
    shop.retention(storage).delete(plan.deletes)
    assert {path.name for path in folder.iterdir()} == set(names)
    assert (folder.parent / old).exists()


def test_a_renamed_node_cleans_up_what_the_old_name_left(
    shop: Shop, storage: BackupStorage
) -> None:
    """At a destination everything belongs to the cluster."""
    names = shop.fill(storage, range(1, 7))
    newest = outline_of(0)
    shop.put(storage, newest)
    archive = shop.remember(newest, far=CopyState.OK)
    copies = {**archive.copies, "local@renamed": archive.copies["far"]}
    shop.backups.change_archive(archive.name, lambda _: replace(archive, copies=copies))
    shop.clock.advance(1)
    shop.ran(archive.name)
    shop.retention(storage, node="renamed").prune_due()
    assert names_at(storage) == {archive.name, *names[:4]}


def test_each_node_cleans_up_its_own_folder(shop: Shop, tmp_path: Path) -> None:
    """Also one that made no backup for a month, because another one leads; it leaves
    the last ones there."""
    folder = tmp_path / "backups"
    folder.mkdir()
    own = open_storage(model.Storage("local", "local@n2", path=folder))
    names = []
    for day in range(40, 46):
        names.append(shop.put(own, outline_of(day)))
        shop.remember(outline_of(day), **{"local@n2": CopyState.OK})
    newest = shop.remember(outline_of(0), local=CopyState.OK, far=CopyState.OK)
    shop.ran(newest.name)
    shop.retention(own, node="n2").prune_due()
    assert names_at(own) == set(names[:3])


def test_only_the_node_that_made_it_cleans_up_a_shared_destination(shop: Shop) -> None:
    """Two nodes would delete the same objects, and count each other's as missing."""
    storage = MemoryStorage("far")
    shop.fill(storage, range(7))
    shop.retention(storage, node="n2").prune_due()
    assert len(names_at(storage)) == 7


@pytest.mark.parametrize("right", ["list", "delete"])
def test_credentials_that_may_only_write_are_a_warning_of_their_own(shop: Shop, right: str) -> None:
    """The backup is saved, and everybody can see that the old ones stay."""
    storage = MemoryStorage("far")
    shop.fill(storage, range(7))
    storage.failures[right] = StorageDenied("far: AccessDenied")
    shop.retention(storage).prune_due()
    del storage.failures[right]
    assert len(names_at(storage)) == 7
    warning = shop.backups.pruned()["far"].warning
    assert warning is not None
    assert "AccessDenied" in warning


def test_who_may_only_write_leaves_old_ones_to_the_bucket(shop: Shop) -> None:
    """A choice is no warning. Copies that nobody could confirm tell it."""
    storage = MemoryStorage("far")
    [newest, *_] = shop.fill(storage, range(7))
    shop.backups.change_archive(newest, partial(with_copy, "far", Copy(CopyState.OK, NOW_MS)))
    storage.failures["list"] = StorageDenied("far: AccessDenied")
    shop.retention(storage).prune_due()
    assert shop.backups.pruned()["far"].warning is None


class LockedStorage(MemoryStorage):
    """With an object lock of a year."""

    def head(self, name: str) -> ObjectHead:
        return replace(super().head(name), locked_until_ms=NOW_MS + 365 * DAY_MS)


def test_what_the_bucket_deleted_is_missed_no_longer_than_it_was_to_be_kept(shop: Shop) -> None:
    """Its own rules may come after ours: then nobody else would ever end the alert."""
    storage = MemoryStorage("far")
    names = shop.fill(storage, range(7))
    for name, day in ((names[6], 6), (names[4], 4)):
        shop.remember(outline_of(day), far=CopyState.OK)
        storage.delete(name)
    shop.retention(storage).prune_due()
    left = {archive.name: archive.copies for archive in shop.backups.archives()}
    assert names[6] not in left
    assert left[names[4]]["far"].state is CopyState.MISSING


def test_a_locked_object_stays_and_says_until_when(shop: Shop) -> None:
    """The bucket's own rules come first, and are no failure."""
    storage = LockedStorage("far")
    names = shop.fill(storage, range(31))
    done = shop.retention(storage).delete((names[30],))
    assert done.names == ()
    assert done.skipped == {names[30]: "locked until 2027-12-16T03:00:00Z"}


def test_a_destination_that_does_not_answer_is_tried_again(shop: Shop) -> None:
    """The next look does what this one could not."""
    storage = MemoryStorage("far")
    shop.fill(storage, range(7))
    retention = shop.retention(storage)
    storage.failures["list"] = StorageUnavailable("far: no answer")
    with pytest.raises(StorageUnavailable):
        retention.prune_due()
    del storage.failures["list"]
    retention.prune_due()
    assert len(names_at(storage)) == 5


def test_a_mistyped_policy_deletes_nothing_by_itself(shop: Shop) -> None:
    """It waits for somebody who looks at the plan."""
    storage = MemoryStorage("far")
    shop.fill(storage, range(30))
    shop.retention(storage, days=3).prune_due()
    assert len(names_at(storage)) == 30
    assert shop.backups.pruned()["far"].warning == (
        "nothing is deleted: 27 of 30 backups would be deleted at once, as after a change of the "
        "policy or of a clock; see heroctl snapshot prune"
    )


def test_the_clock_of_the_machine_does_not_decide(shop: Shop) -> None:
    """While it is a year behind, the state's own time still says what is old."""
    storage = MemoryStorage("far")
    shop.fill(storage, range(8))
    before = shop.retention(storage).plan()
    assert len(before.deletes) == 3
    shop.clock.set_time_ms(NOW_MS - 365 * DAY_MS)
    assert shop.retention(storage).plan() == before


def test_a_failed_run_keeps_everything(shop: Shop) -> None:
    """What is old may be all that there is."""
    storage = MemoryStorage("far")
    shop.fill(storage, range(8))
    shop.clock.advance(60)
    shop.ran(None)
    shop.retention(storage).prune_due()
    assert len(names_at(storage)) == 8
