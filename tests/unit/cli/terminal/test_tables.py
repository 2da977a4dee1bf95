"""Tests for table layout on wide and narrow terminals."""

from __future__ import annotations

import pytest

from heroctl_cli.terminal import output, tables

ROWS = [
    ["NAME", "IMAGE", "LABELS", "REVISION"],
    ["shop-web", "registry.example.org/shop/web:2.14.3", "team=shop,tier=front,care=day", "17"],
    ["x", "-", "-", "9"],
]


def test_nothing_is_truncated_when_there_is_room() -> None:
    first, second, _ = output.format_table(ROWS, None)
    assert second.split() == ROWS[1]
    assert [first.index(word) for word in ROWS[0]] == [second.index(word) for word in ROWS[1]]
    assert output.format_table(ROWS, 200) == output.format_table(ROWS, None)


@pytest.mark.parametrize("width", [44, 60, 79, 80])
def test_longest_cells_are_truncated_to_fit(width: int) -> None:
    """An image keeps its end, and labels keep their start."""
    lines = output.format_table(ROWS, width)
    assert max(map(len, lines)) <= width and len(lines) == len(ROWS)
    name, image, labels, revision = lines[1].split()
    assert (name, revision) == ("shop-web", "17")
    assert image.startswith("…") and image.endswith("2.14.3")
    assert labels == "team=shop,tier=front,care=day" or (width == 44 and labels == "team=shop,tie…")


def test_times_and_numbers_are_never_truncated() -> None:
    rows = [
        ["VERSION", "WRITTEN", "IMAGE", "SIZE", "LABELS"],
        ["3", "2026-12-17T20:14:16Z", "shop/web:2.13", "104.2 MB", "team=shop,a=b"],
        ["2", "2026-12-17T20:14:15Z", "-", "-", "team=shop"],
    ]
    for width in (65, 58, 51):
        heading, first, second = output.format_table(rows, width)
        assert "  2026-12-17T20:14:16Z  " in first and "  104.2 MB  " in first
        assert "  2026-12-17T20:14:15Z  " in second
        assert max(map(len, (heading, first, second))) <= width
    assert "2026-12-17T20:14:16Z" in output.format_table(rows, 10)[1]


def test_empty_columns_are_dropped_first() -> None:
    rows = [
        ["NAME", "LABELS", "REVISION"],
        ["shop-front-web", "-", "17"],
        ["shop-front-api", "-", "19"],
    ]
    assert output.format_table(rows, 32)[0].split() == ["NAME", "LABELS", "REVISION"]
    assert output.format_table(rows, 31)[0].split() == ["NAME", "REVISION"]
    assert output.format_table(rows, None)[0].split() == ["NAME", "LABELS", "REVISION"]
    assert output.format_table([["NAME", "LABELS"], ["-", "-"]], 5)[1] == "-"


def test_very_narrow_terminal_gets_overlong_lines() -> None:
    assert output.format_table(ROWS, 1)[1].startswith("shop-web  …")


def test_wide_characters_take_two_columns_and_accents_none() -> None:
    lines = output.format_table([["A", "B"], ["東京", "x"], ["e\u0301e", "y"]], None)
    assert lines == ["A     B", "東京  x", "e\u0301e    y"]


def test_only_special_characters_of_short_cells_are_measured_and_only_once(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    measured: list[str] = []
    monkeypatch.setattr(tables, "_measure_character", lambda c: measured.append(c) or 2)
    lines = output.format_table([["A", "B"], ["to 東京", "設" * 100_000]], None)
    assert lines == ["A        B", "to 東京  " + "設" * 100_000]
    assert measured == ["東", "京"]
