"""When a successor may confirm its restore, and for how long it pauses locks."""

from __future__ import annotations

import math
from dataclasses import replace

import pytest

from heroctl_core.errors import PermissionMissing, StorageUnavailable
from heroctl_core.recovery.automatic.observations import DestinationReading
from heroctl_core.recovery.automatic.sign_of_life import SignOfLife
from heroctl_core.recovery.automatic.succession import (
    SIGN_REPLACED,
    compute_lock_pause_s,
    find_objection_to_succession,
    is_successor,
)
from heroctl_core.recovery.facts import FinalState
from heroctl_core.values.timeline_ids import format_timeline_id

TIMELINE = format_timeline_id("a" * 32, 2, "b" * 16)
FINAL = FinalState(40, has_locks=False, lock_pause_ms=15_000, intact_epoch=1, lost_until_ms=0)
SIGN = SignOfLife(TIMELINE, ("",), 1000, FINAL)
MAIN = DestinationReading("main", True, b"final", SIGN)
FAR = replace(MAIN, name="far")
WRITE_ONLY = DestinationReading("drop", error=PermissionMissing("drop: access denied"))


def test_successor_is_a_later_generation_of_the_same_cluster() -> None:
    assert is_successor(format_timeline_id("a" * 32, 3, "c" * 16), TIMELINE)
    assert not is_successor(format_timeline_id("a" * 32, 2, "c" * 16), TIMELINE)
    assert not is_successor(format_timeline_id("d" * 32, 3, "c" * 16), TIMELINE)


@pytest.mark.parametrize(("claimed", "pause_s"), [({"main", "far"}, 15), ({"main"}, math.inf)])
def test_short_lock_pause_needs_a_claim_at_every_readable_destination(
    claimed: set[str], pause_s: float
) -> None:
    readings = [MAIN, FAR, WRITE_ONLY]
    assert compute_lock_pause_s(FINAL, readings, lambda name: name in claimed) == pause_s


def test_lock_that_may_outlast_the_short_pause_keeps_the_whole_one() -> None:
    final = replace(FINAL, has_locks=True)
    assert compute_lock_pause_s(final, [MAIN], lambda _: True) == math.inf


def test_unchanged_final_sign_allows_the_confirmation() -> None:
    assert find_objection_to_succession(FINAL, [MAIN, FAR, WRITE_ONLY]) is None


@pytest.mark.parametrize("final", [None, replace(FINAL, revision=41)])
def test_new_sign_at_one_destination_prevents_the_confirmation(final: FinalState | None) -> None:
    restarted = replace(FAR, sealed=b"new", sign=replace(SIGN, final=final))
    assert find_objection_to_succession(FINAL, [MAIN, restarted]) == SIGN_REPLACED


@pytest.mark.parametrize("error", [None, StorageUnavailable("far: no response")])
def test_missing_final_sign_delays_the_confirmation(error: StorageUnavailable | None) -> None:
    objection = find_objection_to_succession(FINAL, [MAIN, DestinationReading("far", error=error)])
    assert objection is not None
    assert "its final sign cannot be read at far" in objection.message
