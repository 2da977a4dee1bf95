"""Tables: a row is a line; on a narrow terminal the widest cells are cut, names never."""

from __future__ import annotations

import pytest

from heroctl_cli.terminal import output

ROWS = [
    ["NAME", "IMAGE", "LABELS", "REVISION"],
    ["shop-web", "registry.example.org/shop/web:2.14.3", "team=shop,tier=front,care=day", "17"],
    ["x", "-", "-", "9"],
]


def test_nothing_is_cut_where_there_is_room() -> None:
    """In a pipe, or on a wide terminal; columns stand below their headings."""
    first, second, _ = output.format_table(ROWS, None)
    assert second.split() == ROWS[1]
    assert [first.index(word) for word in ROWS[0]] == [second.index(word) for word in ROWS[1]]
    assert output.format_table(ROWS, 200) == output.format_table(ROWS, None)


@pytest.mark.parametrize("width", [44, 60, 79, 80])
def test_a_row_fits_the_terminal(width: int) -> None:
    """The longest cells give way first. Of an image the end stays, of labels the begin."""
    lines = output.format_table(ROWS, width)
    assert max(map(len, lines)) <= width and len(lines) == len(ROWS)
    name, image, labels, revision = lines[1].split()
    assert (name, revision) == ("shop-web", "17")
    assert image.startswith("…") and image.endswith("2.14.3")
    assert labels == "team=shop,tier=front,care=day" or (width == 44 and labels == "team=shop,tie…")


def test_times_and_numbers_stay_whole() -> None:
    """However short the texts beside them are: of a time that is cut nothing is left."""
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


def test_columns_without_values_give_way_first() -> None:
    """Where there is no room: nothing that is told is cut for the sake of what is not there."""
    rows = [
        ["NAME", "LABELS", "REVISION"],
        ["shop-front-web", "-", "17"],
        ["shop-front-api", "-", "19"],
    ]
    assert output.format_table(rows, 32)[0].split() == ["NAME", "LABELS", "REVISION"]
    assert output.format_table(rows, 31)[0].split() == ["NAME", "REVISION"]
    assert output.format_table(rows, None)[0].split() == ["NAME", "LABELS", "REVISION"]
    assert output.format_table([["NAME", "LABELS"], ["-", "-"]], 5)[1] == "-"


def test_a_terminal_that_is_too_narrow_gets_long_lines() -> None:
    """Rather than nothing."""
    assert output.format_table(ROWS, 1)[1].startswith("shop-web  …")


def test_wide_characters_count_twice() -> None:
    """As terminals show them; an accent of its own takes no room."""
    lines = output.format_table([["A", "B"], ["東京", "x"], ["e\u0301e", "y"]], None)
    assert lines == ["A     B", "東京  x", "e\u0301e    y"]
