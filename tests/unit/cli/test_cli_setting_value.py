"""Tests for `heroctl setting put NAME VALUE`, which stores JSON or else text."""

from __future__ import annotations

from typing import Any

import pytest

from tests.harness.in_memory.memory_node import ServedNode


def test_value_is_parsed_as_json_or_stored_as_text(served: ServedNode, cli: Any) -> None:
    typed = {
        "-1": -1,
        "0.5": 0.5,
        "true": True,
        "null": None,
        '"true"': "true",
        '{"a": [1]}': {"a": [1]},
        "on": "on",
        "2 of 3": "2 of 3",
        "": "",
    }
    for text, value in typed.items():
        done = cli("setting", "put", "shop/limit", text, "-o", "json")
        assert done.code == 0, done.err
        found = served.node.settings.get("shop/limit").value
        assert (found, type(found)) == (value, type(value))
    assert cli("setting", "put", "shop/limit", "-5", "--expect", "0").code == 14


@pytest.mark.parametrize(
    ("words", "expected"),
    [
        (["limit"], "heroctl setting put NAME VALUE, or: heroctl setting put -f FILE"),
        ([], "NAME and VALUE must be given together"),
        (["limit", "5", "-f", "-"], "must be given together"),
        (["limit", "-5", "--expct", "3"], "--expct 3: unexpected extra argument"),
        (["limit", "--expct", "3"], "no such option"),
        (["offset", "-2h"], "no such option"),  # Printing the help would look like success.
        (["limit", "{a: 1}"], """as text: '"{a: 1}"'"""),  # The shell removed its quotes.
        (["release", "3.10"], """write 3.1, or store it as text: '"3.10"'"""),
        (["limit", "9" * 30], "value of setting limit"),
    ],
)
def test_ambiguous_arguments_are_rejected_with_a_hint(
    served: ServedNode, cli: Any, words: list[str], expected: str
) -> None:
    done = cli("setting", "put", *words)
    assert done.code != 0 and expected in done.err, done.err
    assert served.node.settings.list() == []
