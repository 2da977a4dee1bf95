"""Check the exit codes and reasons in docs/reference/errors.md against the code."""

from __future__ import annotations

import re

from heroctl_core.errors import REJECT_REASONS, CommandRejected, HeroctlError
from tests.harness.paths import ROOT

PAGE = (ROOT / "docs/reference/errors.md").read_text(encoding="utf-8")
ROW = re.compile(r"^\| (\d+) \| `([a-z_]+)` (\d{3}) \| (.+) \|$", re.MULTILINE)


def collect_error_codes() -> dict[str, tuple[int, int]]:
    """Return the exit code and HTTP status of every error class and rejection, by reason."""
    found = dict(REJECT_REASONS)
    waiting: list[type[HeroctlError]] = [HeroctlError]
    while waiting:
        kind = waiting.pop()
        waiting += [c for c in kind.__subclasses__() if c.__module__ == HeroctlError.__module__]
        if kind is not CommandRejected:
            found[kind.reason] = (kind.exit_code, kind.http_status)
    return found


def test_table_lists_exactly_the_reasons_in_the_code() -> None:
    rows = ROW.findall(PAGE)
    listed = {reason: (int(code), int(status)) for code, reason, status, _ in rows}
    assert len(listed) == len(rows), "a reason is listed twice"
    assert listed == collect_error_codes()


def test_table_is_sorted_by_exit_code() -> None:
    codes = [int(code) for code, *_ in ROW.findall(PAGE)]
    assert codes == sorted(codes) and len(set(codes)) > 10
