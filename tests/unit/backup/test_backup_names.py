"""Tests for archive names."""

from __future__ import annotations

import pytest

from heroctl_core.backup.naming.names import ArchiveName, build_archive_name, parse_archive_name

ID = "c3f9a1b2c4d5" + 20 * "0"
DIGEST = "8e7f6a5b" + 56 * "0"
CREATED_MS = 1_797_390_000_000  # 2026-12-16T03:00:00Z


def test_archive_name_round_trips() -> None:
    name = build_archive_name("shop-eu", ID, 2, 4711, CREATED_MS, DIGEST)
    assert name == "heroctl-shop-eu-20261216T030000Z-g2-r4711-c3f9a1b2c4d5-8e7f6a5b.tar.gz"
    assert parse_archive_name(name) == ArchiveName(
        "shop-eu", "c3f9a1b2c4d5", 2, 4711, CREATED_MS, "8e7f6a5b"
    )


@pytest.mark.parametrize(
    "name",
    [
        "notes.txt",
        "heroctl-shop-20260230T030000Z-g1-r1-c3f9a1b2c4d5-8e7f6a5b.tar.gz",
        "heroctl-shop-20261216T030000Z-g1-r1-c3f9a1b2c4d5-8e7f6a5b.tar.gz.partial",
        "other/heroctl-shop-20261216T030000Z-g1-r1-c3f9a1b2c4d5-8e7f6a5b.tar.gz",
    ],
)
def test_foreign_name_is_not_parsed(name: str) -> None:
    assert parse_archive_name(name) is None
