"""Tests for the summary of continuous backup lag."""

from __future__ import annotations

import pytest

from heroctl_core.backup.health.lag import DestinationLag, LagSummary

NOW_MS = 1_790_000_000_000
STORED = "2026-09-21T14:13:10Z"  # This is ten seconds earlier.


def make_lag(name: str, age_ms: int | None, revision: int = 100) -> DestinationLag:
    """Return a lag whose oldest missing change is `age_ms` old, or None for no lag."""
    since_ms = None if age_ms is None else NOW_MS - age_ms
    return DestinationLag(name, since_ms, revision, NOW_MS - 10_000)


def outlook(
    *exposures: DestinationLag, offsite: str = "far", leads: bool = True, has_leader: bool = True
) -> LagSummary:
    return LagSummary(exposures, {offsite}, NOW_MS, leads=leads, has_leader=has_leader)


def test_headline_uses_the_best_offsite_destination() -> None:
    summary = outlook(make_lag("disk", None), make_lag("far", 7_200), make_lag("slow", 60_000))
    assert summary.text == "if the site were lost now, you would lose 8 s"
    expected = {"lacks_s": 7.2, "stored_until": STORED, "revision": 100, "offsite": True}
    assert summary.to_json()["destinations"]["far"] == {**expected, "problem": None}


def test_missing_offsite_destination_is_mentioned() -> None:
    summary = outlook(make_lag("disk", 3_000), offsite="none")
    assert summary.text == (
        "if every node were lost now, you would lose 3 s (no destination is offsite)"
    )


@pytest.mark.parametrize(
    ("age_ms", "leads", "lost"),
    [
        (None, True, "nothing"),
        (0, False, "nothing"),
        (1, True, "1 s"),
        (119_000, False, "at most 119 s"),
        (120_000, False, "at most 2 minutes"),
        (121_000, False, "at most 3 minutes"),
        (120_000, True, "2 minutes"),
        (-5_000, True, "nothing"),  # The clock was set back.
    ],
)
def test_loss_is_rounded_up_and_approximate_on_followers(
    age_ms: int | None, leads: bool, lost: str
) -> None:
    summary = outlook(make_lag("far", age_ms), leads=leads).text
    assert summary == f"if the site were lost now, you would lose {lost}"


def test_without_a_leader_the_stored_time_is_shown() -> None:
    summary = outlook(make_lag("far", 9_000), leads=False, has_leader=False).text
    assert summary == f"changes are stored up to {STORED}, at far"


def test_empty_destination_promises_nothing() -> None:
    nothing = DestinationLag("far", NOW_MS, 0, 0)
    for summary in (outlook(), outlook(nothing)):
        assert summary.text == "no destination has the changes yet"
    assert outlook(nothing).to_json()["destinations"]["far"]["stored_until"] is None
