"""Tests for rebuilding an archive from a snapshot and change segments."""

from __future__ import annotations

from dataclasses import replace
from hashlib import sha256
from pathlib import Path

import pytest

from heroctl_core.backup.inventory.segments import SegmentStore
from heroctl_core.backup.naming.names import build_segment_name
from heroctl_core.backup.storage.base import BackupStorage
from heroctl_core.backup.storage.directory import DirectoryStorage
from heroctl_core.backup.storage.factory import open_segment_storage
from heroctl_core.base.clock import rfc3339
from heroctl_core.config import model
from heroctl_core.crypto.keys import BackupKey
from heroctl_core.errors import Damaged, ObjectMissing, RecoveryError, StorageUnavailable, WrongKey
from heroctl_core.recovery.planning.content import read_content
from heroctl_core.recovery.source.chain import RecoveryTarget
from heroctl_core.recovery.source.replay import rebuild_archive
from heroctl_core.snapshot.archive import open_archive
from heroctl_core.snapshot.change_segment import decode_segment
from heroctl_core.snapshot.manifest import MadeOf, ManifestHeader
from heroctl_core.state.commands import CallExtension
from tests.harness.in_memory.changing_cluster import KEY, LINEAGE, ChangingCluster
from tests.harness.in_memory.memory_storage import MemoryStorage
from tests.harness.paths import VECTORS


class ReplaySite:
    """A cluster with a snapshot and twenty stored change segments."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.cluster = ChangingCluster()
        self.cluster.apply_random_changes(50)
        self.saved = self.cluster.save(folder / "snapshot")
        self.near, self.far = self._open("near"), self._open("far")
        self.names = []
        for _ in range(20):
            self.cluster.apply_random_changes(5)
            self.names.append(self.cluster.store_segment())
        self.cluster.upload(self.near)
        self.warnings: list[str] = []

    def _open(self, name: str) -> BackupStorage:
        (self.folder / name).mkdir()
        return open_segment_storage(model.Storage("local", name, path=self.folder / name))

    def rebuild(self, target: RecoveryTarget | None = None) -> ManifestHeader | None:
        segments = SegmentStore([self.near, self.far], self.warnings.append)
        file = self.folder / "made"
        file.unlink(missing_ok=True)
        return rebuild_archive(
            self.folder / "snapshot", segments, [KEY], target or RecoveryTarget(), file
        )


@pytest.fixture
def place(tmp_path: Path) -> ReplaySite:
    return ReplaySite(tmp_path)


def test_rebuilt_archive_has_the_newest_state(place: ReplaySite) -> None:
    head = place.rebuild()
    view = place.cluster.machine.view()
    assert head is not None
    assert (head.revision, head.time_ms) == (view.revision, view.time_ms)
    assert head.made_of == MadeOf(place.saved.time_ms, 20)
    with open_archive(place.folder / "made", [KEY]) as archive:
        assert archive.manifest.header.made_of == head.made_of
        content = read_content(archive, [KEY])  # This decrypts every secret.
    for kind in set(view.kinds) - {"backups", "keyring", "metrics"}:
        assert content.view.fingerprint(kind) == view.fingerprint(kind)
    assert content.view.versions == view.versions
    assert content.audit_head == place.cluster.machine.audit.head()


def test_nothing_is_rebuilt_without_segments(place: ReplaySite) -> None:
    for name in place.names:
        place.near.delete(name)
    assert place.rebuild() is None
    assert not (place.folder / "made").exists()


def test_intact_segment_is_taken_from_any_destination(place: ReplaySite) -> None:
    place.cluster.upload(place.far)
    for name in place.names[::2]:
        place.near.delete(name)
    for name in place.names[1::2]:
        place.near.put_bytes(name, place.cluster.files[place.names[0]])
    head = place.rebuild()
    assert head is not None and head.made_of == MadeOf(place.saved.time_ms, 20)


def test_foreign_or_misnamed_segment_is_not_applied(place: ReplaySite) -> None:
    cluster = place.cluster
    last = place.cluster.machine.revision
    cluster.apply_random_changes(5)
    cluster.lineage = ((1, "ef" * 8),)
    foreign = cluster.store_segment(after=last)
    cluster.lineage = LINEAGE
    place.near.put_bytes(foreign, cluster.files[foreign])
    head = place.rebuild()
    assert head is not None and head.revision == last
    data = cluster.files[cluster.store_segment(after=last)]
    more = replace(decode_segment(data, [KEY]).head, revision=cluster.machine.revision + 9)
    place.near.put_bytes(build_segment_name(more, sha256(data).hexdigest()), data)
    head = place.rebuild()
    assert head is not None and head.revision == last
    assert "does not contain the changes that its name describes" in place.warnings[-1]


def test_bad_snapshot_is_detected_before_replay(tmp_path: Path) -> None:
    bad = VECTORS / "damaged" / "digests-other-row.Damaged.tar.gz"
    key = BackupKey(sha256(b"the public key of the test vectors").digest())
    with pytest.raises(Damaged, match="fingerprint"):
        rebuild_archive(
            bad, SegmentStore([]), [key], RecoveryTarget(before=10**6), tmp_path / "made"
        )


def test_extension_versions_come_from_the_segments(tmp_path: Path) -> None:
    cluster = ChangingCluster()
    saved = cluster.save(tmp_path / "snapshot")
    cluster.apply_command(CallExtension("flags", 3, b"dark=on"))
    (storage := MemoryStorage()).put_bytes(name := cluster.store_segment(), cluster.files[name])
    made = tmp_path / "made"
    assert (
        rebuild_archive(
            tmp_path / "snapshot", SegmentStore([storage]), [KEY], RecoveryTarget(), made
        )
        != saved
    )
    with open_archive(made, [KEY]) as archive:
        assert read_content(archive, [KEY]).view.versions == {"ext-flags": 3}


def test_newest_state_stops_at_a_gap_and_reports_it(place: ReplaySite) -> None:
    place.near.put_bytes(place.names[7], b"something else")
    head = place.rebuild()
    assert head is not None
    assert head.made_of == MadeOf(place.saved.time_ms, 7, place.cluster.machine.revision)
    assert place.names[7] in place.warnings[0]


def test_target_after_a_gap_is_refused_with_the_nearest_state(place: ReplaySite) -> None:
    place.near.delete(place.names[7])
    end_ms = place.cluster.machine.time_ms
    for target in (
        RecoveryTarget(before=place.cluster.machine.revision),
        RecoveryTarget(until_ms=end_ms),
    ):
        with pytest.raises(RecoveryError, match="changes are missing after revision") as refused:
            place.rebuild(target)
    before = int(str(refused.value.hint).removesuffix(" instead of --at").split()[-1])
    head = place.rebuild(RecoveryTarget(before=before))
    assert head is not None
    assert f"revision {head.revision} of {rfc3339(head.time_ms)}" in refused.value.message


def test_revision_that_is_not_stored_is_refused(place: ReplaySite) -> None:
    with pytest.raises(RecoveryError, match="is not stored; the closest earlier revision is"):
        place.rebuild(RecoveryTarget(before=place.cluster.machine.revision + 2))
    assert place.rebuild(RecoveryTarget(before=place.cluster.machine.revision + 1)) is not None


def test_time_after_the_last_change_gives_the_newest_state(place: ReplaySite) -> None:
    head = place.rebuild(RecoveryTarget(until_ms=place.cluster.machine.time_ms + 10**6))
    assert head is not None and head.revision == place.cluster.machine.revision


def test_changes_after_a_later_restore_need_their_own_snapshot(place: ReplaySite) -> None:
    before_ms = place.cluster.machine.time_ms
    place.cluster.lineage += ((2, "cd" * 8),)
    place.cluster.apply_random_changes(5)
    place.near.put_bytes(name := place.cluster.store_segment(), place.cluster.files[name])
    head = place.rebuild()
    assert head is not None and head.made_of is not None
    assert head.made_of.behind_hole == place.cluster.machine.revision
    with pytest.raises(RecoveryError, match="changes are missing"):
        place.rebuild(RecoveryTarget(until_ms=place.cluster.machine.time_ms))
    head = place.rebuild(RecoveryTarget(until_ms=before_ms))
    assert head is not None and head.made_of is not None
    assert head.made_of.behind_hole == 0


def test_missing_segment_key_is_named(place: ReplaySite) -> None:
    place.cluster.key = other = BackupKey(b"o" * 32)
    place.cluster.apply_random_changes(5)
    place.near.put_bytes(name := place.cluster.store_segment(), place.cluster.files[name])
    with pytest.raises(WrongKey, match=other.key_id):
        place.rebuild()
    assert place.rebuild(RecoveryTarget(before=place.cluster.machine.revision - 10)) is not None


def test_unavailable_destination_is_an_error_rather_than_a_gap(
    place: ReplaySite, monkeypatch: pytest.MonkeyPatch
) -> None:
    place.cluster.upload(place.far)

    def fail(storage: DirectoryStorage, *_: object) -> None:
        if storage.name == "near":
            raise StorageUnavailable("near does not answer")
        raise ObjectMissing("it is gone")

    monkeypatch.setattr(DirectoryStorage, "get", fail)
    with pytest.raises(StorageUnavailable):
        place.rebuild()
