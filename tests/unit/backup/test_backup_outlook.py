"""What a node says would be lost if everything burned now."""

from __future__ import annotations

import pytest

from heroctl_core.backup.continuous.lag import DestinationLag, LagSummary

NOW_MS = 1_790_000_000_000
STORED = "2026-09-21T14:13:10Z"  # ten seconds before


def lacking(name: str, age_ms: int | None, revision: int = 100) -> DestinationLag:
    """A destination whose oldest missing change is so old; None: it lacks none."""
    since_ms = None if age_ms is None else NOW_MS - age_ms
    return DestinationLag(name, since_ms, revision, NOW_MS - 10_000)


def outlook(
    *exposures: DestinationLag, offsite: str = "far", leads: bool = True, has_leader: bool = True
) -> LagSummary:
    return LagSummary(exposures, {offsite}, NOW_MS, leads=leads, has_leader=has_leader)


def test_the_headline_is_of_the_best_offsite_destination() -> None:
    """A disk beside the nodes burns with them, however much it has."""
    told = outlook(lacking("disk", None), lacking("far", 7_200), lacking("slow", 60_000))
    assert told.text == "if the site were lost now, you would lose 8 s"
    expected = {"lacks_s": 7.2, "stored_until": STORED, "revision": 100, "offsite": True}
    assert told.to_json()["destinations"]["far"] == {**expected, "problem": None}


def test_without_an_offsite_destination_it_says_so() -> None:
    """Then the best of all is what a loss of the nodes alone would leave."""
    told = outlook(lacking("disk", 3_000), offsite="none")
    assert told.text == (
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
        (-5_000, True, "nothing"),  # by a clock that went back
    ],
)
def test_how_much_would_be_lost(age_ms: int | None, leads: bool, lost: str) -> None:
    """Rounded up. A node that does not lead knows what was stored a minute ago."""
    told = outlook(lacking("far", age_ms), leads=leads).text
    assert told == f"if the site were lost now, you would lose {lost}"


def test_without_a_leader_it_says_what_is_stored() -> None:
    """Nothing is added then, and nobody knows what else was written."""
    told = outlook(lacking("far", 9_000), leads=False, has_leader=False).text
    assert told == f"changes are stored up to {STORED}, at far"


def test_before_the_first_changes_are_stored() -> None:
    """A destination that has nothing yet promises nothing."""
    nothing = DestinationLag("far", NOW_MS, 0, 0)
    for told in (outlook(), outlook(nothing)):
        assert told.text == "no destination has the changes yet"
    assert outlook(nothing).to_json()["destinations"]["far"]["stored_until"] is None
