"""Every option and field reads times and durations in the same way."""

from __future__ import annotations

import pytest

from heroctl_core.base.clock import parse_duration_s, parse_rfc3339


@pytest.mark.parametrize(
    ("text", "seconds"),
    [("0s", 0), ("090m", 5400), ("999999d", 86_399_913_600), ("1h30m", 5400), ("1 Week", 604_800)],
)
def test_duration_is_the_sum_of_its_terms(text: str, seconds: int) -> None:
    assert parse_duration_s(text) == seconds


@pytest.mark.parametrize(
    "text", ["", "5", "1h30", "-5m", "1.5h", "3M", "1y", "5ms", "999999999w", "20270101T00Z"]
)
def test_unclear_or_endless_duration_is_refused(text: str) -> None:
    assert parse_duration_s(text) is None


def test_time_is_exact_to_the_millisecond() -> None:
    assert parse_rfc3339("1970-01-01T01:00:01.001+01:00") == 1001


def test_time_without_a_zone_is_refused() -> None:
    with pytest.raises(ValueError, match="time zone"):
        parse_rfc3339("2027-01-01T00:00:00")
