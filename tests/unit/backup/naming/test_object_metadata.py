"""Tests for the metadata that is stored with an archive."""

from __future__ import annotations

from dataclasses import replace

import pytest

from heroctl_core.backup.naming.object_metadata import (
    build_archive_record,
    build_metadata,
    read_metadata,
)
from heroctl_core.snapshot.archive import Outline, outline
from tests.harness.paths import VECTORS


@pytest.fixture(scope="module")
def archive() -> Outline:
    """Return the outline of a real archive."""
    return outline(VECTORS / "good-encrypted.tar.gz")


def test_name_and_metadata_reproduce_the_record(archive: Outline) -> None:
    record = build_archive_record(archive)
    assert record.sha256 == archive.sha256
    assert record.revision == archive.manifest.header.revision
    assert read_metadata(record.name, build_metadata(archive)) == record


def test_metadata_fits_the_s3_limits(archive: Outline) -> None:
    most = replace(archive, key_ids=tuple(f"{number:016x}" for number in range(64)))
    found = build_metadata(most)
    assert sum(len(f"{key}{value}".encode("ascii")) for key, value in found.items()) < 2048
    assert all(key == key.lower() for key in found)


@pytest.mark.parametrize(
    ("key", "value"),
    [
        ("cluster-id", "d" * 32),
        ("cluster-id", ""),
        ("generation", "99"),
        ("revision", "one"),
        ("created-at", "2020-01-01T00:00:00Z"),
        ("sha256", "0" * 64),
        ("size", None),
    ],
)
def test_mismatched_or_incomplete_metadata_is_ignored(
    archive: Outline, key: str, value: str | None
) -> None:
    found = build_metadata(archive)
    if value is None:
        del found[key]
    else:
        found[key] = value
    assert read_metadata(build_archive_record(archive).name, found) is None


def test_object_with_a_foreign_name_is_ignored(archive: Outline) -> None:
    assert read_metadata("copy.tar.gz", build_metadata(archive)) is None
