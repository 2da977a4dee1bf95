"""A restore continues above every revision and generation that a destination has."""

from __future__ import annotations

from dataclasses import replace
from hashlib import sha256
from pathlib import Path

import pytest

from heroctl_core import ControlPlane, generate_key_file
from heroctl_core.backup.naming.names import build_archive_name, build_segment_name
from heroctl_core.backup.naming.object_metadata import build_archive_record, build_metadata
from heroctl_core.backup.storage.factory import open_segment_storage, open_storage
from heroctl_core.config.model import Backup, Cluster, Config, Node, Storage
from heroctl_core.node.offline.settings import LocalSettings
from heroctl_core.recovery.facts import GENERATION_MAX
from heroctl_core.recovery.planning.plan import RestorePlan
from heroctl_core.recovery.planning.revisions import ORIGIN_MS
from heroctl_core.recovery.source.stored_ends import find_stored_ends
from heroctl_core.snapshot.archive import Section, outline, write_archive
from heroctl_core.snapshot.change_segment import ChangeSegment, SegmentHeader, encode_segment
from heroctl_core.snapshot.manifest import DIGESTS, SECTIONS, ManifestHeader
from tests.harness.backups.restores import LATER, build_plan
from tests.harness.backups.stopped_nodes import CLUSTER, KEY

HIGH = 5 * 10**11


@pytest.fixture
def far(tmp_path: Path) -> Storage:
    (tmp_path / "far").mkdir()
    return Storage("local", "far", path=tmp_path / "far")


def store_later_generation(archive: Path, far: Storage, revision: int) -> ManifestHeader:
    head = outline(archive).manifest.header
    head = replace(head, lineage=(*head.lineage, (7, "ab")), revision=revision)
    sections = [Section(name, 1, []) for name in SECTIONS if name != DIGESTS]
    write_archive(path := archive.with_name("later"), sections, head, [KEY], archive.parent)
    open_storage(far).put(
        build_archive_record(outline(path)).name, path, build_metadata(outline(path))
    )
    return head


def plan_new_directory(archive: Path, *storages: Storage) -> RestorePlan:
    node = Node(data_dir=archive.with_name("new"))
    config = Config(cluster=Cluster(CLUSTER), node=node, backup=Backup(storage=storages))
    return build_plan(
        archive,
        LocalSettings(node.data_dir, [KEY], find_ends=lambda: find_stored_ends(config, [KEY])),
    )


def test_restore_continues_above_the_last_segment_of_another_timeline(
    archive: Path, far: Storage
) -> None:
    later = store_later_generation(archive, far, HIGH)
    time_ms = LATER.time_ms() - 500
    head = SegmentHeader(later.cluster_id, later.lineage, 1, HIGH, HIGH + 10**9)
    data = encode_segment(
        ChangeSegment(head, time_ms, time_ms, {}, b"", {}, ()), None, [KEY], lambda _: None
    )
    open_segment_storage(far).put_bytes(build_segment_name(head, sha256(data).hexdigest()), data)
    gone = Storage("local", "gone", path=archive.with_name("gone"))
    plan = plan_new_directory(archive, gone, far)
    assert (plan.generation, plan.revision) == (8, head.revision + 500 + 1)
    assert any(text.startswith("gone was not checked for higher") for text in plan.warnings)
    assert not plan.refusals


def test_impossible_revision_at_a_destination_is_ignored(archive: Path, far: Storage) -> None:
    store_later_generation(archive, far, 10**18 - 1)
    plan = plan_new_directory(archive, far)
    assert (plan.generation, plan.revision) == (2, 1 + LATER.time_ms() - ORIGIN_MS)
    assert any("impossible revision" in text for text in plan.warnings)


def test_impossible_generation_at_a_destination_is_ignored(archive: Path, far: Storage) -> None:
    cluster_id = outline(archive).manifest.header.cluster_id
    name = build_archive_name(CLUSTER, cluster_id, GENERATION_MAX, 5, LATER.time_ms(), "0" * 8)
    open_storage(far).put_bytes(name, b"")
    assert plan_new_directory(archive, far).generation == 2


@pytest.mark.process
def test_online_restore_into_a_new_cluster_jumps(tmp_path: Path) -> None:
    generate_key_file(key := tmp_path / "key")
    with ControlPlane.open(data_dir=tmp_path / "lost", key_file=key) as lost:
        lost.snapshot.save(archive := tmp_path / "archive")
        for number in range(20):
            last = lost.settings.put("counter", number).revision
        cluster_id = lost.status().raft.cluster_id
    with ControlPlane.open(data_dir=tmp_path / "new", key_file=key) as new:
        new.snapshot.restore(archive, confirm_cluster=cluster_id)
        assert new.settings.put("counter", 0).revision > last
