"""`heroctl setting put NAME VALUE`: JSON where it is JSON, else the text."""

from __future__ import annotations

from typing import Any

import pytest

from tests.harness.memory_node import ServedNode


def test_a_value_is_what_was_typed(served: ServedNode, cli: Any) -> None:
    """A negative number is no option; who wants the text "true" types its quotes."""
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
    ("words", "said"),
    [
        (["limit"], "heroctl setting put NAME VALUE, or: heroctl setting put -f FILE"),
        ([], "NAME and VALUE must be given together"),
        (["limit", "5", "-f", "-"], "must be given together"),
        (["limit", "-5", "--expct", "3"], "--expct 3: unexpected extra argument"),
        (["limit", "--expct", "3"], "no such option"),
        (["offset", "-2h"], "no such option"),  # and not the help, as if it had worked
        (["limit", "{a: 1}"], """as text: '"{a: 1}"'"""),  # its quotes were the shell's
        (["release", "3.10"], """write 3.1, or store it as text: '"3.10"'"""),
        (["limit", "9" * 30], "value of setting limit"),
    ],
)
def test_what_was_hardly_meant_is_refused(
    served: ServedNode, cli: Any, words: list[str], said: str
) -> None:
    """With what to type, and nothing is written."""
    done = cli("setting", "put", *words)
    assert done.code != 0 and said in done.err, done.err
    assert served.node.settings.list() == []
