"""Which open claims lapse, and which generation a restore takes beside them."""

from __future__ import annotations

from dataclasses import replace

import pytest

from heroctl_core.errors import PermissionMissing, StorageUnavailable, WrongKey
from heroctl_core.recovery.automatic.observations import DestinationReading, LatestState
from heroctl_core.recovery.automatic.rules import PeerSurvey, RecoveryInputs, list_lasting_claims
from heroctl_core.recovery.automatic.sign_of_life import SignOfLife
from heroctl_core.recovery.automatic.succession import find_objection_to_lapse
from heroctl_core.recovery.facts import GENERATION_MAX, Claim
from heroctl_core.recovery.planning.confirmation_rules import find_lowest_generation
from heroctl_core.values.timeline_ids import format_timeline_id
from tests.harness.raft.hellos import hello, situation

PARENT = format_timeline_id("a" * 32, 1, "b" * 16)
CLAIM = Claim(format_timeline_id("a" * 32, 3, "c" * 16), 3, "claims/c", "main", is_automatic=True)
MANUAL = replace(CLAIM, is_automatic=False)
IMPLAUSIBLE = replace(CLAIM, generation=GENERATION_MAX)
OLD_SIGN = DestinationReading("main", True, b"old", SignOfLife(PARENT, ("",), 2000))
# The claimant's clock is behind, so its sign does not look like the newest.
NEW_SIGN = DestinationReading("far", True, b"new", SignOfLife(CLAIM.timeline, ("",), 1000))
SOLE = PeerSurvey(situation(hello("a")), {})


def lapses(claim: Claim, survey: PeerSurvey, *readings: DestinationReading) -> bool:
    latest = LatestState(PARENT, 2000, claims=(claim,))
    return not list_lasting_claims(RecoveryInputs(survey, readings, latest=latest))


def test_only_an_unsigned_automatic_claim_lapses_for_a_sole_node() -> None:
    assert lapses(CLAIM, SOLE, OLD_SIGN)
    assert not lapses(MANUAL, SOLE, OLD_SIGN)
    assert not lapses(IMPLAUSIBLE, SOLE, OLD_SIGN)
    assert not lapses(CLAIM, SOLE, OLD_SIGN, NEW_SIGN)
    assert not lapses(CLAIM, replace(SOLE, peers={"b": "b:1"}), OLD_SIGN)


@pytest.mark.parametrize(
    ("second", "may_confirm"),
    [
        (DestinationReading("far"), True),
        (DestinationReading("far", error=PermissionMissing("write-only")), True),
        (DestinationReading("far", error=StorageUnavailable("timeout")), False),
        (DestinationReading("far", True, b"new", sign_error=WrongKey("another key")), False),
        (NEW_SIGN, False),
    ],
)
def test_confirmation_rules_out_a_late_sign(second: DestinationReading, may_confirm: bool) -> None:
    assert (find_objection_to_lapse(PARENT, [OLD_SIGN, second]) is None) is may_confirm


def test_no_restore_stays_below_an_automatic_claim() -> None:
    assert find_lowest_generation([CLAIM], is_automatic=True) == 4
    assert find_lowest_generation([CLAIM], is_automatic=False) == 3
    assert find_lowest_generation([MANUAL, IMPLAUSIBLE], is_automatic=False) == 0
