"""The manual lists the exit codes, the reasons and every error message of a restore."""

from __future__ import annotations

import ast
import re
from collections.abc import Iterator
from functools import cache

import pytest

from heroctl_core import errors
from heroctl_core.errors import REJECT_REASONS, CommandRejected, HeroctlError
from tests.harness.paths import ROOT

CORE = ROOT / "heroctl_core"
CLI = ROOT / "heroctl_cli"
SAVING = {"writer.py"}
CODE = [
    *(CORE / "recovery").rglob("*.py"),
    *(path for path in (CORE / "snapshot").glob("*.py") if path.name not in SAVING),
    *(CORE / "crypto" / name for name in ("keys.py", "sealed.py")),
    ROOT / "heroctl_core/raft/datadir/checks.py",
    *(
        CORE / name
        for name in (
            "node/restores/lifecycle.py",
            "node/restores/offline.py",
            "node/restores/generation_conflicts.py",
        )
    ),
    *(CORE / name for name in ("state/staging.py", "catalogue/restores.py", "raft/runtime.py")),
    CLI / "commands/restore.py",
    ROOT / "heroctl_cli/backups/restores.py",
    *(CLI / "backups" / name for name in ("archives.py", "online_restore.py", "running.py")),
]
TROUBLESHOOTING = (ROOT / "docs/how-to/troubleshooting.md").read_text("utf-8")
BY_REASON = re.sub(r"\s+", " ", (ROOT / "docs/reference/errors.md").read_text("utf-8"))
GAP = "\0"  # This stands for a runtime value.
# Only a bug can cause these messages, so the pages for operators omit them.
DEFECTS = [
    "the data directory is not open",
    "has no section",
    "does not belong to a cluster yet",
    "revision and time_ms must be non-negative integers",
    "versions must map each kind to an integer",
    "is not a kind of row",
    "the rows must be a list of [key, row]",
    "empty rows must be a list of keys of an extension",
    "a row of ... appears twice",
    "these changes cannot be stored",
]
MESSAGE_IS_SECOND = {"CommandRejected", "RuleViolation"}  # their message is the second argument


def text_of(node: ast.expr) -> str:
    """Return the text of an expression, with GAP for each non-constant part."""
    match node:
        case ast.Constant(value=str(text)):
            return text
        case ast.JoinedStr(values=parts):
            return "".join(map(text_of, parts))
        case ast.BinOp(left=left, right=right):
            return text_of(left) + text_of(right)
    return GAP


@cache
def list_messages() -> list[tuple[str, str, str]]:
    return list(iter_messages())


def iter_messages() -> Iterator[tuple[str, str, str]]:
    """Yield the location, class and text of each error and refusal in CODE."""
    for path in sorted(CODE):
        for node in ast.walk(ast.parse(path.read_text("utf-8"))):
            match node:
                case ast.Call(func=ast.Name(id=name), args=[_, *_] as args):
                    kind = getattr(errors, name, None)
                    is_error = isinstance(kind, type) and issubclass(kind, HeroctlError)
                    if is_error or name in ("RestoreRefusal", "Refusal", "RuleViolation"):
                        message = args[name in MESSAGE_IS_SECOND]
                        yield f"{path.name}:{node.lineno}", name, text_of(message)


def entries() -> list[str]:
    """Return the messages that the two pages quote."""
    firsts = " ".join(re.findall(r"^\| (.+?) \| ", TROUBLESHOOTING, re.MULTILINE))
    return re.findall(r"`([^`]+)`", firsts) + re.findall(r"(?<!\*)\*([^*]+)\*(?!\*)", BY_REASON)


def entry_matches(entry: str, message: str) -> bool:
    """Return whether an entry quotes a message, where `...` matches any text."""
    fragments = [re.escape(fragment.strip()) for fragment in entry.split("...") if fragment.strip()]
    return bool(fragments) and re.search(".*".join(fragments), message, re.DOTALL) is not None


def test_every_message_has_an_entry() -> None:
    """All damage errors share one entry, because the remedy is the same."""
    quoted = [*entries(), *DEFECTS]
    assert "anything else with exit code 7" in TROUBLESHOOTING
    missing = [
        f"{place}: {message.replace(GAP, '...')}"
        for place, kind, message in list_messages()
        if kind not in ("Damaged", "Truncated")
        and message.strip(GAP)
        and not any(entry_matches(entry, message) for entry in quoted)
    ]
    assert not missing, "\n".join(["write entries for:", *missing])


def test_every_quoted_restore_error_exists_in_the_source() -> None:
    built_at_runtime = {
        "input/output error",
        "no space left on device",
        "... is in use by heroctl (pid ...)",
    }
    paths = [*CORE.rglob("*.py"), *CLI.rglob("*.py")]
    source = " ".join(path.read_text("utf-8") for path in paths)
    source = re.sub(r'"\s*\n\s*f?"', "", source)  # Join adjacent string literals.
    table = TROUBLESHOOTING.partition("## A restore fails")[2].partition("\n## ")[0]
    firsts = " ".join(re.findall(r"^\| (.+?) \| ", table, re.MULTILINE))
    quoted = set(re.findall(r"`([^`]+)`", firsts)) - built_at_runtime
    reference = BY_REASON.split("## Restores ")[1].partition(" ## ")[0]
    quoted |= set(re.findall(r"\*([^*]+)\*", reference))
    fragments = {part.strip(" ,:;") for entry in quoted for part in re.split(r"\.{3}|\d+", entry)}
    assert len(fragments) > 50
    assert sorted(fragment for fragment in fragments if fragment not in source) == []


@pytest.mark.parametrize("defect", DEFECTS)
def test_exempt_message_exists_and_is_undocumented(defect: str) -> None:
    assert any(entry_matches(defect, message) for _, _, message in list_messages())
    assert defect not in TROUBLESHOOTING + BY_REASON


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
