"""The derived version tables say what released nodes expect, and new commands need a new schema."""

from __future__ import annotations

import json
import re
import runpy
from typing import Any

import pytest

from heroctl_core.state import compatibility, rules
from heroctl_core.state.command_kinds import FIELD_COUNTS, KINDS
from heroctl_core.state.commands import CommitEffects, Transaction, command
from heroctl_core.version import RELEASE
from tests.harness.paths import ROOT, VECTORS
from tests.harness.releases import LATEST, read_release_schema

SCRIPT = runpy.run_path(str(VECTORS / "command_versions.py"))
RELEASED: dict[str, dict[str, int]] = json.loads((VECTORS / "command_versions.json").read_text())
RELEASED_SCHEMA = max(write["schema"] for write in RELEASED.values())


def test_released_writes_keep_their_version_and_schema() -> None:
    """If this fails for an appended field, list the field in `added_fields` of its command."""
    writes = SCRIPT["describe_release"]()
    assert {name: writes.get(name) for name in RELEASED} == RELEASED


def test_writes_that_no_release_knows_need_a_newer_schema() -> None:
    """Otherwise an old voter would appear to know a new command, field, table or policy word."""
    writes = SCRIPT["describe_release"]()
    allowed = {f"operation {kind.kind} " for kind in rules._TRANSACTION_RULES}
    allowed |= {f"expectation {table}" for table in compatibility.EXPECTATION_TABLES}
    too_old = [
        name
        for name, write in writes.items()
        if name not in RELEASED
        and name.startswith(("command ", "rule ", *allowed))
        and write["schema"] <= RELEASED_SCHEMA
    ]
    assert not too_old, f"these must need schema {RELEASED_SCHEMA + 1}: see state/compatibility.py"


def test_members_that_were_never_met_are_assumed_to_run_the_previous_release() -> None:
    """This fails at a release until `LATEST` and `PREVIOUS_RELEASE_SCHEMA` name the one before."""
    changelog = (ROOT / "CHANGELOG.md").read_text(encoding="utf-8")
    versions = re.findall(r"^## (\d+\.\d+\.\d+)", changelog, re.MULTILINE)
    # `RELEASE` names the previous release too, until the commit that makes the next one.
    candidates = versions[versions.index(RELEASE) :][:2]
    assert LATEST in candidates
    assert read_release_schema() == compatibility.PREVIOUS_RELEASE_SCHEMA


def test_transaction_needs_the_schema_of_each_operation() -> None:
    for operation in rules._TRANSACTION_RULES:
        body: list[Any] = [[]] * FIELD_COUNTS[operation.kind]
        write = SCRIPT["describe_write"](Transaction.kind, [[[operation.kind, body]]])
        schema = 12 if operation is CommitEffects else compatibility.SCHEMA_BY_KIND[operation.kind]
        assert write["schema"] == schema, operation


def test_added_fields_are_the_last_fields_in_the_order_of_their_schemas() -> None:
    for declared in KINDS.values():
        added = declared.added_fields
        assert declared.__match_args__[len(declared.__match_args__) - len(added) :] == tuple(added)
        schemas = [declared.since_schema, *added.values()]
        assert schemas == sorted(schemas), declared


def test_command_must_declare_its_schema() -> None:
    with pytest.raises(TypeError, match="since_schema"):
        command(99)  # type: ignore[call-arg]


def test_command_of_a_schema_without_a_version_is_refused() -> None:
    with pytest.raises(ValueError, match="needs a row in _VERSIONS"):
        compatibility._find_first_version(compatibility.SCHEMA + 1)
