"""What is stored beside an archive says the same as the archive, or nothing."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

import pytest

from heroctl_core.backup.object_metadata import build_archive_record, build_metadata, read_metadata
from heroctl_core.snapshot.archive import Outline, outline

VECTORS = Path(__file__).parents[2] / "vectors"


@pytest.fixture(scope="module")
def archive() -> Outline:
    """A real archive, as it looks from outside."""
    return outline(VECTORS / "good-encrypted.tar.gz")


def test_an_object_tells_what_its_archive_says(archive: Outline) -> None:
    """Name and metadata are enough to know the archive again."""
    record = build_archive_record(archive)
    assert record.sha256 == archive.sha256
    assert record.revision == archive.manifest.header.revision
    assert read_metadata(record.name, build_metadata(archive)) == record


def test_metadata_fit_into_what_s3_allows(archive: Outline) -> None:
    """2 KB of ASCII with lower-case keys, also with as many keys as an archive can have."""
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
def test_metadata_that_say_something_else_count_for_nothing(
    archive: Outline, key: str, value: str | None
) -> None:
    """Another archive under this name, or an object without all of it, is not taken for ours."""
    found = build_metadata(archive)
    if value is None:
        del found[key]
    else:
        found[key] = value
    assert read_metadata(build_archive_record(archive).name, found) is None


def test_an_object_of_another_name_is_not_ours(archive: Outline) -> None:
    """Whatever its metadata are."""
    assert read_metadata("copy.tar.gz", build_metadata(archive)) is None
