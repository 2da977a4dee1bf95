"""The registry of kinds cannot change what a released command version means."""

from __future__ import annotations

import pytest

from heroctl_core.base.kinds import KINDS
from heroctl_core.state import commands, compatibility, permissions, rules


def test_version_3_knows_exactly_the_kinds_that_it_was_released_with() -> None:
    """A new kind needs a new command version, or nodes of two releases would diverge."""
    assert permissions.RESOURCES - compatibility.UNKNOWN_IN_VERSION.get(3, frozenset()) == {
        *("*", "acl", "backup", "extension", "ingress", "job", "lock", "metrics", "node"),
        *("operator", "secret", "setting", "snapshot", "task"),
    }
    tables = compatibility.EXPECTATION_TABLES
    assert {t for t in tables if compatibility.is_expectation_table_in_version(t, 3)} == {
        *("ext-heroctl-settings", "ingress", "jobs", "locks", "nodes", "secrets")
    }
    numbers = {command.kind for command in rules._TRANSACTION_RULES}
    known = {number for number in numbers if compatibility.is_command_kind_in_version(number, 3)}
    assert known == {1, 2, 3, 4, 9, 10, 11, 12, 40, 41}


def test_put_with_several_fields_gets_no_default_rule() -> None:
    with pytest.raises(TypeError, match="PutJob needs a rule of its own"):
        rules._build_default_command_handler(commands.PutJob, KINDS["job"])
