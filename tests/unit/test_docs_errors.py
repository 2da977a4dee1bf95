"""docs/reference/errors.md against the code: exit codes and reasons."""

from __future__ import annotations

import re
from pathlib import Path

from heroctl_core.errors import REJECT_REASONS, CommandRejected, HeroctlError

PAGE = (Path(__file__).parents[2] / "docs/reference/errors.md").read_text(encoding="utf-8")
ROW = re.compile(r"^\| (\d+) \| `([a-z_]+)` (\d{3}) \| (.+) \|$", re.MULTILINE)


def errors_of_the_code() -> dict[str, tuple[int, int]]:
    """Reason → exit code and HTTP status, of every error class and of every refusal."""
    found = dict(REJECT_REASONS)
    waiting: list[type[HeroctlError]] = [HeroctlError]
    while waiting:
        kind = waiting.pop()
        waiting += [c for c in kind.__subclasses__() if c.__module__ == HeroctlError.__module__]
        if kind is not CommandRejected:
            found[kind.reason] = (kind.exit_code, kind.http_status)
    return found


def test_every_reason_has_its_row() -> None:
    """With its exit code, its status, and what to do; and nothing else has one."""
    rows = ROW.findall(PAGE)
    listed = {reason: (int(code), int(status)) for code, reason, status, _ in rows}
    assert len(listed) == len(rows), "a reason is listed twice"
    assert listed == errors_of_the_code()


def test_the_rows_are_in_the_order_of_the_codes() -> None:
    """So that whoever has a number finds it."""
    codes = [int(code) for code, *_ in ROW.findall(PAGE)]
    assert codes == sorted(codes) and len(set(codes)) > 10
