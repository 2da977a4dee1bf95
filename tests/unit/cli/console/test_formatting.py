"""Formatting of diffs, times, numbers, commands and rules in the console."""

from __future__ import annotations

import pytest

from heroctl_cli.console.formatting import (
    format_number,
    format_time,
    format_time_ago,
    split_for_wrapping,
    split_long_words,
)
from heroctl_cli.console.pages import access, jobs
from heroctl_cli.console.versions import FieldDiff, diff_field

NOW_MS = 1_798_069_500_000  # 2026-12-23T23:45:00Z


@pytest.mark.parametrize(
    ("before", "after", "prefix"),
    [
        ("registry.example/pay/api:7.1", "registry.example/pay/api:7.2", "…/pay/api:"),
        ("EUR", "EUR,GBP", ""),
        (2, 3, ""),
        ("a" * 20 + " b", "a" * 20 + " c", "…" + "a" * 11 + " "),
    ],
)
def test_diff_shortens_the_common_prefix_at_a_separator(
    before: object, after: object, prefix: str
) -> None:
    diff = diff_field("spec.image", before, after)
    assert (diff.path, diff.common_prefix) == ("image", prefix)
    assert str(before).endswith(diff.before or "-")
    assert str(after).endswith(diff.after or "-")


def test_added_or_removed_field_is_shown_in_full() -> None:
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
def test_image_is_split_into_name_and_tag_without_the_registry(
    image: object, parts: tuple[str, str]
) -> None:
    assert jobs.split_image(image) == parts


def test_times_are_relative_and_thousands_are_grouped() -> None:
    expected = {
        "2026-12-23T07:09:41Z": "Today 07:09",
        "2026-12-22T23:59:59Z": "Yesterday 23:59",
        "2026-12-09T14:20:00Z": "9 Dec 14:20",
        "2025-12-31T14:20:00Z": "31 Dec 2025 14:20",
    }
    assert {text: format_time(text, NOW_MS) for text in expected} == expected
    assert format_time_ago("2026-12-23T19:45:00Z", NOW_MS) == "4 hours ago"
    assert format_number(3412) == "3\N{NARROW NO-BREAK SPACE}412"


@pytest.mark.parametrize(
    ("command", "parts"),
    [
        ("heroctl job get web -o yaml", ["heroctl", "job", "get", "web", "-o yaml"]),
        ("a --online --at 03:00", ["a", "--online", "--at 03:00"]),
        (
            "heroctl job get 'a  b'\n && c ",
            ["heroctl", "job", "get", "'a", "", "b'\n", "&&", "c", ""],
        ),
    ],
)
def test_splitting_a_command_preserves_whitespace(command: str, parts: list[str]) -> None:
    """A name may contain consecutive spaces, which must survive copying."""
    assert split_for_wrapping(command) == parts
    assert " ".join(parts) == command


def test_rules_are_described_in_plain_language() -> None:
    rule = {"actions": ["read", "write"], "effect": "allow", "resource": "job", "name": "pay-*"}
    assert access.describe_rule(rule) == "may read and write job pay-*"
    everything = {**rule, "actions": ["*"], "effect": "deny"}
    assert access.describe_rule(everything) == "must not do anything with job pay-*"
    any_kind = {**everything, "resource": "*"}
    assert access.describe_rule(any_kind) == "must not do anything with anything named pay-*"
    assert access.describe_rule({**any_kind, "name": "*"}) == "must not do anything"
    assert access.describe_rule({**rule, "effect": "deny"}) == "must not read or write job pay-*"


@pytest.mark.parametrize(
    ("text", "parts"),
    [
        ("", [""]),
        ("put job 10.0.0.1-7101", ["put job 10.0.0.1-7101"]),
        ("put job billing_export_worker now", ["put job billing_", "export_", "worker now"]),
        ("a" * 40, ["a" * 16, "a" * 16, "a" * 8]),
    ],
)
def test_only_long_words_get_wrapping_points(text: str, parts: list[str]) -> None:
    assert split_long_words(text) == parts
