"""Conditions that mistake a denial for None are told from correct ones, without their source."""

from __future__ import annotations

import sys
from contextlib import suppress
from textwrap import indent
from types import SimpleNamespace

import pytest

from heroctl_core.base.skipped_reads import is_read_skipped

BROKEN = (
    "d and not d.allowed",
    "not d or d.allowed",
    "not (d and not d.allowed)",
    "d and d.allowed is False",
    "d and d.allowed != True",
    "bool(d) and not d.allowed",
    "(found := d) and not found.allowed",
    "request.d and not request.d.allowed",
    "request and d and request and not d.allowed",
    "d and (not d.allowed or request.allowed)",
    "d.allowed if d else True",
    "(d or request).allowed",
    "\n d\n and not d.allowed\n",
    "\n request\n and d\n and request\n and not d.allowed\n",
    "\n not d\n or d.allowed\n",
    "\n d.allowed\n if d\n else True\n",
)
CORRECT = (
    "not d",
    "d and d.allowed",
    "d and d.allowed and request",
    "d and d.allowed is True",
    "not d or not d.allowed",
    "not d and not d.allowed",
    "d.allowed or d",
    "d and d.allowed or request",
    "bool(d and d.allowed)",
    "not (d and d.allowed)",
    "d.allowed if d else False",
    "d and bool(d.allowed)",
    "int(d.allowed) if d else 0",
    "bool(d) == d.allowed",
    "d and not request.allowed",
    "d and not allowed",
    "d and not d.allowed_by",
    "'allowed' if d else 'not allowed'",
    "not d  # and not d.allowed\n",
    "\n d\n and d.allowed\n",
    "\n not d\n or not d.allowed\n",
)
STATEMENTS = (
    "if ({}): act()",
    "if ({}): return 403\nreturn 200",
    "if ({}):\n" + " act()\n" * 40,  # A long jump takes two instructions.
    "return ({})",
    "result = ({})\nreturn result",
    "act(request, ({}))",
    "assert ({})",
    "while ({}): return act()",
    "for _ in 'ab':\n if ({}): act()",
    "return [1 for d in [d] if ({})]",
    "try: 1 / 0\nexcept Exception:\n if ({}): act()",
)


class Denial:
    allowed = False
    is_reported = False

    def __bool__(self) -> bool:
        caller = sys._getframe(1)
        self.is_reported |= is_read_skipped(caller.f_code, caller.f_lasti, "allowed")
        return False


def is_reported(body: str) -> bool:
    denial = Denial()
    request = SimpleNamespace(d=denial, allowed=True)
    program = f"def handle(request, d):\n{indent(body, ' ')}\nhandle(request, request.d)"
    with suppress(AssertionError):
        exec(program, {"request": request, "act": lambda *_: None})
    return denial.is_reported


@pytest.mark.parametrize("condition", BROKEN)
def test_condition_that_skips_a_denial_is_reported(condition: str) -> None:
    statements = [each for each in STATEMENTS if "\n" not in condition or "assert" not in each]
    assert [each for each in statements if not is_reported(each.format(condition))] == []


@pytest.mark.parametrize("condition", CORRECT)
def test_correct_condition_is_not_reported(condition: str) -> None:
    assert [each for each in STATEMENTS if is_reported(each.format(condition))] == []


@pytest.mark.parametrize(
    "body",
    [
        "if not d: act(d.allowed)",
        "for _ in 'ab':\n if not d: act(d.allowed)",
        "if d:\n act(d.allowed)",
        "if d:\n assert d.allowed",
        "if d:\n if d.allowed: act()",
        "if d: act()\nif not d.allowed: act()",
        "if not d: act(1)\nif d.allowed: act(2)",
        "if not d: return 401\nif not d.allowed: return 403\nreturn 200",
        "if not d: return\nreturn d.allowed",
        "if d: act(); return d.allowed",
        "if d:\n while True: pass",
    ],
)
def test_read_in_another_statement_is_not_reported(body: str) -> None:
    assert not is_reported(body)


def test_function_that_cannot_be_disassembled_still_runs() -> None:
    assert not is_reported(f"number = 0x{'f' * 4000}\nreturn d and d.allowed")
