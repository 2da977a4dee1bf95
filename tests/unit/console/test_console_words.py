"""How pages write what differs, times, numbers and rules."""

from __future__ import annotations

import pytest

from heroctl_cli.console.formatting import (
    format_number,
    format_time,
    format_time_ago,
    split_for_wrapping,
)
from heroctl_cli.console.pages import access, jobs
from heroctl_cli.console.versions import FieldDiff, diff_field

NOW_MS = 1_798_069_500_000  # 2026-12-23T23:45:00Z


@pytest.mark.parametrize(
    ("before", "after", "same"),
    [
        ("registry.example/pay/api:7.1", "registry.example/pay/api:7.2", "…/pay/api:"),
        ("EUR", "EUR,GBP", ""),
        (2, 3, ""),
        ("a" * 20 + " b", "a" * 20 + " c", "…" + "a" * 11 + " "),
    ],
)
def test_only_the_part_that_differs_is_shown(before: object, after: object, same: str) -> None:
    """It begins behind a separator, and what is the same before it is cut."""
    found = diff_field("spec.image", before, after)
    assert (found.path, found.common_prefix) == ("image", same)
    assert str(before).endswith(found.before or "-")
    assert str(after).endswith(found.after or "-")


def test_what_is_new_or_gone_is_whole() -> None:
    """There is nothing to compare with."""
    assert diff_field("labels.a", None, "x:y") == FieldDiff("labels.a", "", None, "x:y")
    assert diff_field("spec.a", "x:y", None) == FieldDiff("a", "", "x:y", None)


@pytest.mark.parametrize(
    ("image", "parts"),
    [
        ("registry.example/pay/api:7.2", ("pay/api:", "7.2")),
        ("localhost:5000/api", ("", "api")),
        ("shop/web:2", ("shop/web:", "2")),
        ("caddy", ("", "caddy")),
        (5, ("", "")),
    ],
)
def test_an_image_without_its_registry(image: object, parts: tuple[str, str]) -> None:
    """What tells versions apart stands last."""
    assert jobs.split_image(image) == parts


def test_times_and_numbers() -> None:
    """Near days have names, other years their number; thousands stand apart."""
    words = {
        "2026-12-23T07:09:41Z": "Today 07:09",
        "2026-12-22T23:59:59Z": "Yesterday 23:59",
        "2026-12-09T14:20:00Z": "9 Dec 14:20",
        "2025-12-31T14:20:00Z": "31 Dec 2025 14:20",
    }
    assert {text: format_time(text, NOW_MS) for text in words} == words
    assert format_time_ago("2026-12-23T19:45:00Z", NOW_MS) == "4 hours ago"
    assert format_number(3412) == "3\N{NARROW NO-BREAK SPACE}412"


@pytest.mark.parametrize(
    ("command", "pieces"),
    [
        ("heroctl job get web -o yaml", ["heroctl", "job", "get", "web", "-o yaml"]),
        ("a --online --at 03:00", ["a", "--online", "--at 03:00"]),
        (
            "heroctl job get 'a  b'\n && c ",
            ["heroctl", "job", "get", "'a", "", "b'\n", "&&", "c", ""],
        ),
    ],
)
def test_a_command_stays_as_it_is(command: str, pieces: list[str]) -> None:
    """Who copies it gets every space: a name may have two."""
    assert split_for_wrapping(command) == pieces
    assert " ".join(pieces) == command


def test_rules_in_words() -> None:
    """As one would say them."""
    rule = {"actions": ["read", "write"], "effect": "allow", "resource": "job", "name": "pay-*"}
    assert access.describe_rule(rule) == "may read and write job pay-*"
    everything = {**rule, "actions": ["*"], "effect": "deny"}
    assert access.describe_rule(everything) == "must not do anything with job pay-*"
    any_kind = {**everything, "resource": "*"}
    assert access.describe_rule(any_kind) == "must not do anything with anything named pay-*"
    assert access.describe_rule({**any_kind, "name": "*"}) == "must not do anything"
    assert access.describe_rule({**rule, "effect": "deny"}) == "must not read or write job pay-*"
