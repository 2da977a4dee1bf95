"""A shortened lineage keeps what retention and the comparison of lineages need."""

from __future__ import annotations

import pytest

from heroctl_core.backup.inventory.catalog import Catalog, Location
from heroctl_core.backup.naming.names import build_archive_name
from heroctl_core.backup.storage.directory import DirectoryStorage
from heroctl_core.config.model import Backup, Cluster, Config, Node, Storage
from heroctl_core.errors import HeroctlError, StorageUnavailable
from heroctl_core.raft.network.handshake import extends_lineage
from heroctl_core.recovery.planning.ancestors import shorten_lineage
from heroctl_core.recovery.source.stored_ends import find_stored_ends, read_stored_ends
from tests.harness.in_memory.memory_storage import MemoryStorage

LINEAGE = tuple((number, f"{number:016x}") for number in range(1, 31))


def test_last_twenty_ancestors_and_those_with_snapshots_remain():
    assert [*dict(shorten_lineage(LINEAGE, {3, 30, 99}))] == [3, *range(11, 31)]
    assert shorten_lineage(LINEAGE[:5], set()) == LINEAGE[:5]


def test_every_ancestor_remains_if_the_snapshots_are_unknown():
    assert shorten_lineage(LINEAGE, None) == LINEAGE


@pytest.mark.parametrize("with_snapshots", [None, range(20_000)])
def test_new_generation_always_fits_into_a_snapshot(with_snapshots):
    full = tuple((number, "a" * 16) for number in range(1, 10_001))
    assert shorten_lineage(full, with_snapshots) == full[1:]
    assert shorten_lineage(full[1:], with_snapshots) == full[1:]


def test_shortened_lineage_extends_only_the_ancestors_that_it_names():
    shortened = shorten_lineage(LINEAGE, {3})
    assert extends_lineage(shortened, LINEAGE[:3])
    assert not extends_lineage(shortened, LINEAGE[:4])
    assert not extends_lineage(shortened, (*LINEAGE[:2], (3, "f" * 16)))


def store_snapshot(directory, generation):
    directory.mkdir()
    (directory / build_archive_name("shop", "a" * 32, generation, 5, 10**12, "0" * 8)).touch()


def shorten_for_destinations(*directories):
    storages = tuple(Storage("local", path.name, path=path) for path in directories)
    node = Node(data_dir=directories[0].with_name("new"))
    config = Config(cluster=Cluster("shop"), node=node, backup=Backup(storage=storages))
    return shorten_lineage(LINEAGE, find_stored_ends(config, [])._generations)


def test_ancestor_remains_if_any_destination_has_its_snapshot(tmp_path):
    store_snapshot(tmp_path / "far", 3)
    store_snapshot(tmp_path / "disk", 5)
    shortened = shorten_for_destinations(tmp_path / "far", tmp_path / "disk")
    assert [*dict(shortened)] == [3, 5, *range(11, 31)]


def test_every_ancestor_remains_beside_a_disk_that_may_be_unmounted(tmp_path):
    store_snapshot(tmp_path / "far", 3)
    (tmp_path / "disk").mkdir()
    assert shorten_for_destinations(tmp_path / "far", tmp_path / "disk") == LINEAGE


def test_every_ancestor_remains_if_a_bucket_cannot_be_listed():
    bucket = MemoryStorage("far")
    bucket.failures["list"] = StorageUnavailable("far: no response")
    stored = read_stored_ends(Catalog([Location(bucket)], "shop", []), is_continuous=False)
    assert shorten_lineage(LINEAGE, stored._generations) == LINEAGE


def test_every_ancestor_remains_after_a_local_error(tmp_path, monkeypatch):
    def fail(*_):
        raise HeroctlError("too many open files")

    store_snapshot(tmp_path / "far", 3)
    monkeypatch.setattr(DirectoryStorage, "list", fail)
    assert shorten_for_destinations(tmp_path / "far") == LINEAGE
