"""What the readings of the destinations prove: the sources, a final state, and silence."""

from __future__ import annotations

from dataclasses import replace

import pytest

from heroctl_core.errors import PermissionMissing, StorageUnavailable
from heroctl_core.recovery.automatic.observations import (
    DestinationReading,
    SignHistory,
    find_final_state,
    list_sources,
    record_readings,
)
from heroctl_core.recovery.automatic.sign_of_life import SignOfLife
from heroctl_core.recovery.facts import FinalState

SIGN = SignOfLife("abc-g1-r", ("",), 1000)
FAR = DestinationReading("far", True, b"sealed", SIGN)
EMPTY_DISK = DestinationReading("disk")
UNLISTED = replace(FAR, name="drop", has_snapshot=False, error=PermissionMissing("drop: denied"))


def record_every_5_s(*rounds: list[DestinationReading]) -> SignHistory:
    history = SignHistory()
    for number, readings in enumerate(rounds):
        history = record_readings(history, readings, 5.0 * number)
    return history


def test_empty_disk_is_skipped_beside_a_complete_offsite_destination() -> None:
    assert list_sources([FAR, EMPTY_DISK, UNLISTED], {"far"}) == ["far"]


@pytest.mark.parametrize(
    ("far", "disk", "offsite"),
    [
        pytest.param(FAR, EMPTY_DISK, set(), id="neither is offsite"),
        pytest.param(FAR, EMPTY_DISK, {"far", "disk"}, id="both are offsite"),
        pytest.param(replace(FAR, has_snapshot=False), EMPTY_DISK, {"far"}, id="no snapshot"),
        pytest.param(DestinationReading("far", True), EMPTY_DISK, {"far"}, id="no sign"),
        pytest.param(FAR, DestinationReading("disk", True), {"far"}, id="the disk has backups"),
    ],
)
def test_any_other_readable_destination_is_a_source(
    far: DestinationReading, disk: DestinationReading, offsite: set[str]
) -> None:
    assert list_sources([far, disk], offsite) == ["far", "disk"]


def test_one_different_sign_voids_the_final_state() -> None:
    final = FinalState(40, has_locks=False, lock_pause_ms=0, intact_epoch=1, lost_until_ms=0)
    stopped = replace(FAR, sign=replace(SIGN, final=final))
    later = replace(FAR, name="disk", sign=replace(SIGN, final=replace(final, revision=41)))
    assert find_final_state([stopped]) == final
    assert find_final_state([stopped, later]) is None
    assert find_final_state([stopped, UNLISTED]) is None


def test_first_sign_is_a_change_only_where_there_was_none() -> None:
    assert not record_every_5_s([FAR]).has_changed
    assert record_every_5_s([DestinationReading("far")], [FAR]).has_changed


def test_new_sign_ends_the_silence_even_where_listing_is_denied() -> None:
    before = [FAR, UNLISTED]
    history = record_every_5_s(before, before, [FAR, replace(UNLISTED, sealed=b"new")])
    assert history.has_changed
    assert history.silent_s == 0


def test_silence_starts_again_after_an_outage() -> None:
    outage = DestinationReading("far", error=StorageUnavailable("far: no response"))
    assert record_every_5_s([FAR], [FAR], [outage], [FAR], [FAR]).silent_s == 5
