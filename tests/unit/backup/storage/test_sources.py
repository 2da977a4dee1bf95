"""Tests for resolving and fetching archives at destinations."""

from __future__ import annotations

from pathlib import Path

import pytest

from heroctl_core.backup.naming.names import build_archive_name
from heroctl_core.backup.naming.object_metadata import build_archive_record, build_metadata
from heroctl_core.backup.storage.sources import ObjectLocation, fetch, resolve_location
from heroctl_core.config.model import Storage
from heroctl_core.errors import Damaged, UsageError
from heroctl_core.snapshot.archive import outline
from tests.harness.in_memory.memory_storage import MemoryStorage
from tests.harness.paths import VECTORS

FAR = Storage("s3", "far", bucket="backups", prefix="prod/", endpoint_url="https://s3.example.org")
NEAR = Storage("local", "near", path=Path("/srv/backups"))


def test_destination_and_name_resolve_to_an_object() -> None:
    assert resolve_location("near/a.tar.gz", [FAR, NEAR]) == ObjectLocation(NEAR, "a.tar.gz")
    assert resolve_location("here/a.tar.gz", [FAR, NEAR]) is None
    assert resolve_location("near", [FAR, NEAR]) is None
    assert resolve_location("/srv/backups/a.tar.gz", [FAR, NEAR]) is None


def test_s3_url_resolves_to_a_bucket_a_prefix_and_a_name() -> None:
    found = resolve_location("s3://backups/old/2025/a.tar.gz", [NEAR, FAR])
    assert found is not None
    assert (found.name, found.storage.prefix) == ("a.tar.gz", "old/2025/")
    assert found.storage.bucket == FAR.bucket
    version = "?versionId=3/L4kqtJlcpXroDTDmJ+rm"
    former = resolve_location(f"s3://backups/old/a.tar.gz{version}", [FAR])
    assert former is not None and (former.name, former.storage.prefix) == (
        f"a.tar.gz{version}",
        "old/",
    )
    other = resolve_location("s3://elsewhere/a.tar.gz", [FAR])
    assert other == ObjectLocation(Storage("s3", "elsewhere", bucket="elsewhere"), "a.tar.gz")


@pytest.mark.parametrize("text", ["s3://", "s3://backups", "s3://backups/", "s3://backups/prod/"])
def test_url_without_an_object_is_rejected(text: str) -> None:
    with pytest.raises(UsageError, match="does not name an object"):
        resolve_location(text, [FAR])


def test_invalid_bucket_name_is_rejected() -> None:
    with pytest.raises(UsageError, match="'my backups' is not a bucket name"):
        resolve_location("s3://my backups/a.tar.gz", [FAR])


def test_altered_bytes_are_detected_on_fetch(tmp_path: Path) -> None:
    source = tmp_path / "source"
    source.write_bytes(b"archive")
    sha256 = "6a1ac4af15a64bcfd8f39cfa0e4e9b2d1a9a4bbf5f1b8d0a7cbd7d5bba46c1c9"
    storage = MemoryStorage("near")
    named = "heroctl-prod-20260426T030000Z-g1-r7-0123456789ab-00000000.tar.gz"
    storage.put("a", source, {"sha256": sha256})
    storage.put(named, source, {})
    for name in ("a", named):
        with pytest.raises(Damaged, match="at near differs from the snapshot"):
            fetch(storage, name, storage.head(name), tmp_path / name)


def test_old_archive_under_a_newer_name_is_rejected(tmp_path: Path) -> None:
    """Otherwise anyone with write access could choose the state that a restore brings back."""
    source = VECTORS / "good-encrypted.tar.gz"
    found = outline(source)
    old = build_archive_record(found)
    newer = build_archive_name("prod", old.cluster_id, 1, 10**6, old.created_ms, old.sha256)
    storage = MemoryStorage("near")
    for name in (old.name, newer):
        storage.put(name, source, build_metadata(found))
    fetch(storage, old.name, storage.head(old.name), tmp_path / old.name)
    with pytest.raises(Damaged, match=f"{newer} at near differs from the snapshot"):
        fetch(storage, newer, storage.head(newer), tmp_path / newer)


def test_foreign_object_without_a_digest_is_fetched(tmp_path: Path) -> None:
    source = tmp_path / "source"
    source.write_bytes(b"archive")
    storage = MemoryStorage()
    storage.put("a", source, {})
    fetch(storage, "a", storage.head("a"), tmp_path / "copy")
    assert (tmp_path / "copy").read_bytes() == b"archive"
