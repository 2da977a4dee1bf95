"""Tests for paginated lists, which are printed page by page."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import click
import pytest

from heroctl_cli.terminal import output, streams
from heroctl_cli.terminal.tables import TableLayout
from tests.harness.in_memory.memory_node import ServedNode


@pytest.mark.parametrize("form", ["table", "json", "yaml"])
def test_paginated_output_equals_single_page_output(
    cli: Any, served: ServedNode, monkeypatch: pytest.MonkeyPatch, form: str
) -> None:
    for number in range(7):
        served.node.jobs.put(f"job-{number}", {"image": "web:1"})
    whole = cli("job", "list", "-o", form)
    monkeypatch.setattr("heroctl_core.server.pages.PAGE_ITEMS", 3)
    monkeypatch.setattr("heroctl_cli.cluster.pages._PAGE_ITEMS", 2)
    assert cli("job", "list", "-o", form) == whole
    assert whole.code == 0 and whole.out.count("job-") == 7


@pytest.mark.parametrize("form", ["table", "json", "yaml"])
def test_pages_are_fetched_lazily_until_the_reader_leaves(
    capfd: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch, form: str
) -> None:
    asked: list[str] = []

    def pages() -> Iterator[list[dict[str, str]]]:
        for name in ("first", "second", "third"):
            asked.append(capfd.readouterr().out)
            yield [{"name": name}]

    monkeypatch.setattr(streams, "stdout_has_reader", lambda: len(asked) < 2)
    with click.Context(click.Command("list"), obj=output.CliSettings(form)):
        output.print_pages(pages(), ["NAME"], lambda item: [item["name"]], empty_message="")
    assert len(asked) == 2
    assert "first" in asked[1] and "second" in capfd.readouterr().out


def test_later_pages_keep_the_columns_of_the_first() -> None:
    headings = ["NAME", "LABELS", "REVISION"]
    for width in (None, 60):
        layout = TableLayout(headings, width)
        first = layout.format_rows([["shop-web-front", "team=shop", "1"], ["x", "-", "2"]])
        second = layout.format_rows([["y", "a=b", "3"]])
        assert len(first) == 3 and len(second) == 1
        assert first[0].index("REVISION") == second[0].index("3")
        wide = layout.format_rows([["a-name-that-is-longer", "-", "4"]])[0]
        assert wide.split() == ["a-name-that-is-longer", "-", "4"]
        assert layout.format_rows([["z", "-", "5"]])[0].index("5") == wide.index("4")
    narrow = TableLayout(headings, 23)
    assert narrow.format_rows([["shop-front-web", "-", "17"]])[0].split() == ["NAME", "REVISION"]
    assert narrow.format_rows([["shop-front-api", "a=b", "18"]])[0].split() == [
        "shop-front-api",
        "18",
    ]
