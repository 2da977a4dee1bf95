"""Which archive a restore takes when nobody names one."""

from __future__ import annotations

from pathlib import Path

import pytest

from heroctl_core.backup.names import archive_name
from heroctl_core.backup.newest import made_later, newest_first
from heroctl_core.clock import rfc3339
from heroctl_core.errors import ObjectMissing, StorageError, StorageUnavailable, UsageError
from tests.harness.memory_storage import MemoryStorage

DAY_MS = 86_400_000
NOW_MS = 20_000 * DAY_MS
OURS, OTHERS = "0123456789abcdef", "fedcba9876543210"


def named(day: int, *, generation: int = 1, revision: int = 0, cluster_id: str = OURS) -> str:
    created_ms = NOW_MS + day * DAY_MS
    return archive_name("prod", cluster_id, generation, revision or day, created_ms, "ab" * 32)


def holding(name: str, tmp_path: Path, *archives: str) -> MemoryStorage:
    storage = MemoryStorage(name)
    for archive in archives:
        (tmp_path / "x").write_bytes(b"x")
        storage.put(archive, tmp_path / "x", {})
    return storage


def refuse(error: StorageError) -> None:
    raise error


def test_the_newest_state_comes_first_wherever_it_is(tmp_path: Path) -> None:
    """Of one archive the first destination; what is no archive of ours does not count."""
    near = holding("near", tmp_path, named(1), named(2), "notes.txt")
    far = holding("far", tmp_path, named(2), named(3))
    found = newest_first([near, far], "prod", warn=refuse)
    assert [(place.storage.name, place.name) for place in found] == [
        ("far", named(3)),
        ("near", named(2)),
        ("far", named(2)),
        ("near", named(1)),
    ]


def test_a_wrong_clock_makes_no_archive_newer(tmp_path: Path) -> None:
    """Generation and revision say what is newer, not the time; that one was made later is told."""
    from_the_future = named(900, revision=5)
    after_a_restore = named(2, generation=2, revision=3)
    near = holding("near", tmp_path, from_the_future, named(3, revision=6), after_a_restore)
    found = newest_first([near], "prod", warn=refuse)
    assert [place.name for place in found] == [
        after_a_restore,
        named(3, revision=6),
        from_the_future,
    ]
    later = made_later(found)
    assert later is not None and later.name == from_the_future
    assert made_later(found[:1]) is None


def test_a_time_leaves_out_what_came_later(tmp_path: Path) -> None:
    """Up to the millisecond itself."""
    near = holding("near", tmp_path, named(1), named(2), named(3))
    found = newest_first([near], "prod", until_ms=NOW_MS + 2 * DAY_MS, warn=refuse)
    assert found[0].name == named(2)
    with pytest.raises(ObjectMissing, match="no such archive of cluster prod at near") as caught:
        newest_first([near], "prod", until_ms=NOW_MS, warn=refuse)
    # Both in UTC: whoever meant another time zone sees it.
    oldest = rfc3339(NOW_MS + DAY_MS)
    assert caught.value.hint == f"the oldest is of {oldest}, and --at says {rfc3339(NOW_MS)}"


def test_a_wrong_name_is_told_the_right_one(tmp_path: Path) -> None:
    """On a new machine somebody has written server.yaml anew."""
    with pytest.raises(ObjectMissing) as caught:
        newest_first([holding("near", tmp_path, named(1))], "heroctl", warn=refuse)
    assert caught.value.hint == (
        "there are archives of prod: is cluster.name in server.yaml right?"
    )


def test_an_empty_place_is_told_as_one(tmp_path: Path) -> None:
    """With another prefix a bucket shows nothing, and a list of it would not help."""
    with pytest.raises(ObjectMissing) as caught:
        newest_first([holding("near", tmp_path)], "prod", warn=refuse)
    assert caught.value.hint == (
        "nor of any other: are bucket, prefix and path of backup.storage right?"
    )


def test_two_clusters_of_one_name_are_never_mixed(tmp_path: Path) -> None:
    """Whoever restores says which, with as much of the id as they like. No hint chooses for them:
    anybody who may write to a bucket can put another cluster there."""
    near = holding("near", tmp_path, named(1), named(2, cluster_id=OTHERS))
    with pytest.raises(
        UsageError, match="2 clusters called prod: 0123456789ab, fedcba987654"
    ) as caught:
        newest_first([near], "prod", warn=refuse)
    assert caught.value.hint == (
        "heroctl snapshot list shows those of each while no node runs; say which one is yours: "
        "--confirm-cluster ID"
    )
    for cluster_id in (OURS, OURS[:8]):
        found = newest_first([near], "prod", cluster_id=cluster_id, warn=refuse)
        assert [place.name for place in found] == [named(1)]


def test_a_destination_that_is_gone_is_told(tmp_path: Path) -> None:
    """The others are enough; when they have nothing, that is the error."""
    near, far = holding("near", tmp_path, named(1)), MemoryStorage("far")
    gone = far.failures["list"] = StorageUnavailable("far: no answer")
    told: list[StorageError] = []
    assert [p.name for p in newest_first([near, far], "prod", warn=told.append)] == [named(1)]
    assert told == [gone]
    for answering in ([], [holding("empty", tmp_path)]):
        with pytest.raises(StorageUnavailable, match="far"):
            newest_first([*answering, far], "prod", warn=refuse)
