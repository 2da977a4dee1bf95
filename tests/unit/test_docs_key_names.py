"""Help, messages, the console and the manual have one name for the key, and one for its kit."""

from __future__ import annotations

import ast
import re
from collections.abc import Iterator
from pathlib import Path

from tests.harness.paths import ROOT

OTHER_NAME = re.compile(
    r"(?i:\b(?:backup|secrets|cluster's|master|recovery)\s+keys?\b|\bbackup\s+kit\b)|key \w+ COPY"
)
# Only with this setting does a cluster have a backup key and a secrets key that differ.
SEPARATE_KEYS = re.compile(r"secrets\.key_file|separate secrets key")
# A paragraph ends at an empty line, a list item or a table row.
PARAGRAPH_END = re.compile(r"\n(?=\n|\s*[-|] )")


def read_messages(path: Path) -> Iterator[str]:
    """Yield a module's strings. The generated reference has the docstrings that users see."""
    source = path.read_text()
    if not OTHER_NAME.search(re.sub(r'"\n\s*f?"', "", source)):  # Parsing all modules is slow.
        return
    nodes = list(ast.walk(ast.parse(source)))
    docstrings = {node.value for node in nodes if isinstance(node, ast.Expr)}
    for node in nodes:
        if isinstance(node, ast.Constant) and node not in docstrings:
            yield str(node.value)


def uses_other_name(text: str) -> bool:
    return bool(OTHER_NAME.search(text)) and not SEPARATE_KEYS.search(text)


def test_messages_say_cluster_key_and_recovery_kit() -> None:
    assert {
        f"{path.relative_to(ROOT)}: {text}"
        for path in ROOT.glob("heroctl_*/**/*.py")
        for text in filter(uses_other_name, read_messages(path))
    } == {
        "heroctl_core/recovery/planning/plan.py: the backup key",  # a released JSON value
        "heroctl_cli/backups/restores.py: backup key",  # replaces it for display
    }


def test_manual_says_cluster_key_and_recovery_kit() -> None:
    pages = [ROOT / "README.md", *ROOT.glob("docs/**/*.md"), *ROOT.glob("examples/**/*.md")]
    assert not [
        f"{path.relative_to(ROOT)}: {text}"
        for path in pages
        for text in filter(uses_other_name, PARAGRAPH_END.split(path.read_text()))
    ]
