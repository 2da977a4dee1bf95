"""The manual lists every exit code and reason, and the messages that it quotes exist."""

from __future__ import annotations

import re

from heroctl_core.errors import REJECT_REASONS, CommandRejected, HeroctlError
from tests.harness.paths import ROOT

BUILT_AT_RUNTIME = {
    "input/output error",
    "no space left on device",
    "... is in use by heroctl (pid ...)",
}
PAGE = (ROOT / "docs/reference/errors.md").read_text(encoding="utf-8")
ROW = re.compile(r"^\| (\d+) \| `([a-z_]+)` (\d{3}) \| (.+) \|$", re.MULTILINE)


def find_quoted_messages(page: str) -> set[str]:
    """Return the code spans in the first column of a page's tables."""
    text = (ROOT / "docs" / page).read_text("utf-8")
    cells = " ".join(re.findall(r"^\| (.+?) \| ", text, re.MULTILINE))
    return set(re.findall(r"`([^`]+)`", cells))


def test_every_quoted_message_exists_in_the_source() -> None:
    paths = [*ROOT.glob("heroctl_core/**/*.py"), *ROOT.glob("heroctl_cli/**/*.py")]
    source = " ".join(path.read_text("utf-8") for path in paths)
    source = re.sub(r'"\s*\n\s*f?"', "", source)  # Join adjacent string literals.
    quoted = find_quoted_messages("how-to/troubleshooting.md") - BUILT_AT_RUNTIME
    quoted |= find_quoted_messages("explanation/rival-histories.md")
    quoted |= set(re.findall(r"(?<!\*)\*([^*\n]+)\*(?!\*)", PAGE))
    fragments = {part.strip(" ,:;") for entry in quoted for part in re.split(r"\.{3}|\d+", entry)}
    assert len(fragments) > 50
    assert sorted(fragment for fragment in fragments if fragment not in source) == []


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
