"""The docstring of the pruning package lists all that deletes snapshots, and decisions are pure."""

from __future__ import annotations

import ast
import re
from pathlib import Path

import pytest

from heroctl_core.backup import pruning
from tests.harness.paths import ROOT

DELETION = re.compile(r"(storage|snapshots|segments|retention)\.delete\(")
# These delete only the test object that they have just stored.
PROBES = {"destination_doctor.py", "write_only.py"}


def test_docstring_names_every_module_that_deletes_stored_objects() -> None:
    sources = [*ROOT.glob("heroctl_core/**/*.py"), *ROOT.glob("heroctl_cli/**/*.py")]
    deleting = {path.name for path in sources if DELETION.search(path.read_text(encoding="utf-8"))}
    assert "prune.py" in deleting
    assert {name for name in deleting - PROBES if f"{name}`" not in str(pruning.__doc__)} == set()


@pytest.mark.parametrize(
    "module", ["facts", "decisions", "retention", "segment_retention", "policy_age"]
)
def test_decisions_cannot_reach_a_storage_the_records_or_a_clock(module: str) -> None:
    path = Path(pruning.__file__).with_name(f"{module}.py")
    nodes = ast.walk(ast.parse(path.read_text(encoding="utf-8")))
    imported = {node.name for node in nodes if isinstance(node, ast.alias)}
    assert not imported & {"BackupStorage", "Location", "Backups", "Replicator", "Clock", "time"}
