"""A routine check finds every successor's claim without listing those of all earlier deploys."""

from __future__ import annotations

import pytest

from heroctl_core.recovery.source.claims import build_claim_name, list_recent_claims
from heroctl_core.values.timeline_ids import format_timeline_id
from tests.harness.in_memory.bucket import VersionedStorage


def name_timeline(generation, restore_id="a"):
    return format_timeline_id("c" * 12, generation, restore_id * 16)


def store_claims(timelines):
    storage = VersionedStorage("far")
    for timeline in timelines:
        storage.put_bytes(build_claim_name("shop", timeline), b"")
    return storage


def list_timelines(storage, *generations):
    claims = list_recent_claims(storage, "shop", [*map(name_timeline, generations)])
    return {claim.timeline for claim in claims}


@pytest.mark.parametrize("own", [1001, 3650, 9999, 10_000, 10_001])
def test_listing_has_the_known_generations_and_few_others(own):
    wanted = {name_timeline(own - 1), name_timeline(own), name_timeline(own, "b")}
    storage = store_claims({*map(name_timeline, range(2, own)), *wanted})
    assert list_timelines(storage, own - 1, own) >= wanted
    assert storage.counts["listed"] < 25


@pytest.mark.parametrize("own", [9, 999, 1000, 3650, 9950, 9999, 10_000])
@pytest.mark.parametrize("step", [1, 100])
def test_one_successor_reveals_all_of_them(own, step):
    timelines = {*map(name_timeline, (own, own + step, 100_000))}
    assert list_timelines(store_claims(timelines), own) == timelines


def test_destination_without_the_known_claim_is_listed_completely():
    assert list_timelines(store_claims([name_timeline(20_000)]), 3650) == {name_timeline(20_000)}


def test_timelines_of_two_clusters_are_listed_completely():
    known = [name_timeline(3650), format_timeline_id("d" * 12, 3650, "a" * 16)]
    claims = list_recent_claims(store_claims(known), "shop", known)
    assert [claim.timeline for claim in claims] == known


def test_all_claims_are_listed_if_no_timeline_is_known():
    assert list_timelines(store_claims([name_timeline(2)])) == {name_timeline(2)}
