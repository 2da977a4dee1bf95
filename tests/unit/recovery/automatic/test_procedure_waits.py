"""For how long a node without peers waits before it restores the backups."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace

import pytest

from heroctl_core.raft.generations.rules import Hold
from heroctl_core.recovery.automatic.observations import DestinationReading, LatestState
from heroctl_core.recovery.automatic.procedure import RecoveryProcedure
from heroctl_core.recovery.automatic.rules import OVERLAP_S, SILENCE_S, PeerSurvey, RecoveryAction
from heroctl_core.recovery.automatic.sign_of_life import SignOfLife
from heroctl_core.recovery.facts import Claim, FinalState
from heroctl_core.values.timeline_ids import format_timeline_id
from tests.harness.clock import ManualClock
from tests.harness.raft.hellos import CLUSTER, hello, situation

TIMELINE = format_timeline_id(CLUSTER, 1, "a" * 16)
FINAL = FinalState(40, has_locks=False, lock_pause_ms=0, intact_epoch=1, lost_until_ms=0)
LATEST = LatestState(TIMELINE, 1000, revision=FINAL.revision)
CLAIM = Claim(format_timeline_id(CLUSTER, 2, "b" * 16), 2, "claims/c", "main", is_automatic=True)
CLAIMED = replace(LATEST, claims=(CLAIM,))
POLL_S = 5
LONG_S = 600


class FakeEmptyNode:
    """An empty node with a manual clock, and one destination whose content the test sets."""

    def __init__(self, final: FinalState | None = None, latest: LatestState = LATEST) -> None:
        self.latest = latest
        self.downloads: list[Sequence[str]] = []
        self.approved_final: FinalState | None = None
        self._is_copy = False
        self._clock = ManualClock()
        self._procedure = RecoveryProcedure(self, self._clock, started_s=0)
        self.store_sign(final)

    def store_sign(self, final: FinalState | None = None) -> None:
        sign = SignOfLife(TIMELINE, (hello("a").address,), self._clock.time_ms(), final)
        self._reading = DestinationReading("main", True, repr(sign).encode(), sign)

    def run_for(self, duration_s: float) -> int | None:
        """Run the procedure, and return after how many seconds it has restored, or None."""
        for elapsed_s in range(0, int(duration_s), POLL_S):
            if self._procedure.advance().action is RecoveryAction.RESTORE:
                return elapsed_s
            self._clock.advance(POLL_S)
        return None

    def survey_peers(self) -> PeerSurvey:
        return PeerSurvey(situation(hello("a")), {})

    def read_destinations(self) -> Sequence[DestinationReading]:
        return [self._reading]

    def list_claims(self) -> Sequence[Claim]:
        return self.latest.claims

    def has_copy_marker(self) -> bool:
        return self._is_copy

    def set_copy_marker(self, *, is_set: bool) -> None:
        self._is_copy = is_set

    def set_hold(self, hold: Hold | None) -> None:
        assert hold is not None, "the node may form a new cluster beside the backups"

    def restore_latest(
        self, destinations: Sequence[str], approve: Callable[[LatestState], FinalState | None]
    ) -> None:
        """Ask for approval twice, as a real node does for its download and its plan."""
        self.downloads.append(destinations)
        self.approved_final = approve(self.latest)
        assert approve(self.latest) == self.approved_final


@pytest.mark.parametrize(("final", "wait_s"), [(FINAL, 0), (None, SILENCE_S)])
def test_only_a_final_sign_skips_the_silence(final: FinalState | None, wait_s: float) -> None:
    node = FakeEmptyNode(final)
    assert node.run_for(LONG_S) == wait_s
    assert node.downloads == [["main"]]
    assert node.approved_final == final


@pytest.mark.parametrize("latest", [CLAIMED, replace(LATEST, revision=41)], ids=["claim", "write"])
def test_activity_after_a_final_sign_counts_as_a_crash(latest: LatestState) -> None:
    node = FakeEmptyNode(FINAL, latest)
    assert node.run_for(LONG_S) == SILENCE_S
    assert node.approved_final is None
    assert len(node.downloads) == 2


def test_second_final_sign_does_not_skip_the_silence() -> None:
    node = FakeEmptyNode(FINAL, replace(LATEST, possible_loss=("a gap",)))
    assert node.run_for(POLL_S) is None
    node.latest = replace(LATEST, revision=41)
    node.store_sign(replace(FINAL, revision=41))
    assert node.run_for(LONG_S) == SILENCE_S


@pytest.mark.parametrize(("overlap_s", "wait_s"), [(POLL_S, SILENCE_S), (OVERLAP_S, None)])
def test_node_stays_a_copy_unless_the_old_one_stops_soon(
    overlap_s: float, wait_s: float | None
) -> None:
    node = FakeEmptyNode()
    node.run_for(POLL_S)
    node.store_sign()
    node.run_for(overlap_s)
    assert node.has_copy_marker()
    node.store_sign(FINAL)
    assert node.run_for(LONG_S) == wait_s


def test_claim_from_before_the_start_lapses_during_the_silence() -> None:
    assert FakeEmptyNode(latest=CLAIMED).run_for(LONG_S) == SILENCE_S


def test_claim_during_the_silence_gets_a_whole_silence_of_its_own() -> None:
    node = FakeEmptyNode()
    node.run_for(SILENCE_S / 2)
    node.latest = CLAIMED
    assert node.run_for(SILENCE_S) is None
    assert node.run_for(LONG_S) is not None


def test_refused_state_is_downloaded_again_with_a_backoff() -> None:
    node = FakeEmptyNode(FINAL, replace(LATEST, possible_loss=("a gap",)))
    assert node.run_for(LONG_S) is None
    assert len(node.downloads) < 10
    node.latest = LATEST
    assert node.run_for(LONG_S) is not None
