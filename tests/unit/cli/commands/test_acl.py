"""Tests for `heroctl acl` commands and their warnings."""

from __future__ import annotations

import json
from typing import Any

from heroctl_core.services.access_control.authorization import Rule
from tests.harness.in_memory.memory_node import ServedNode


def test_role_can_be_put_read_and_deleted_unless_in_use(served: ServedNode, cli: Any) -> None:
    served.node.acl.put_policy("look", [Rule("job", "*", ("read",))])
    done = cli("acl", "role", "put", "-f", "-", stdin="{name: team, policies: [look]}")
    assert done.code == 0, done.err
    assert json.loads(cli("acl", "role", "get", "team", "-o", "json").out)["policies"] == ["look"]
    made = cli("acl", "token", "put", "-f", "-", stdin="{name: bot, roles: [team]}")
    assert "heroctl_" in made.out
    assert cli("acl", "token", "list").out.splitlines()[1].split()[:3] == ["bot", "team", "-"]
    kept = cli("acl", "role", "delete", "team", "--yes")
    assert (kept.code, kept.err) == (14, "error: role team is used by token bot\n")
    assert cli("acl", "token", "delete", "bot", "--yes").code == 0
    assert cli("acl", "role", "delete", "team", "--yes").code == 0


def test_deleting_the_last_token_warns_before_confirmation(served: ServedNode, cli: Any) -> None:
    """Without a token, no client can connect over TCP."""
    first = cli("acl", "bootstrap")
    assert first.code == 0, first.err
    document = "{name: bot, policies: [operator]}"
    assert cli("acl", "token", "put", "-f", "-", stdin=document).code == 0
    assert cli("acl", "token", "delete", "operator", "--yes").err == ""
    asked = cli("acl", "token", "delete", "bot")
    assert asked.code == 2 and asked.err.startswith("warning: bot is the only token: without it")
    assert cli("acl", "token", "delete", "bot", "--yes").code == 0
    assert cli("acl", "bootstrap").code == 0


def test_rule_with_no_break_space_in_pattern_is_rejected(served: ServedNode, cli: Any) -> None:
    """The rule would deny nothing. The CLI rejects it in unquoted YAML, and the node in JSON."""
    rule = "{resource: secret, name: pay-*\xa0, actions: [read], effect: deny}"
    done = cli("acl", "policy", "put", "-f", "-", stdin=f"name: a\nrules:\n  - {rule}")
    assert done.code == 2
    assert done.err.startswith("error: stdin:3:30: rules[0].name: contains U+00A0 (no-break space)")
    body = {"resource": "secret", "name": "pay-*\xa0", "actions": ["read"], "effect": "deny"}
    done = cli("acl", "policy", "put", "-f", "-", stdin=json.dumps({"name": "a", "rules": [body]}))
    assert (done.code, "has U+00A0 (no-break space) in it" in done.err) == (2, True), done.err
    assert served.node.acl.list_policies() == []


def test_anonymous_write_access_warns_on_put_and_in_status(served: ServedNode, cli: Any) -> None:
    policy = {
        "name": "anonymous",
        "rules": [{"resource": "job", "name": "*", "actions": ["write"]}],
    }
    done = cli("acl", "policy", "put", "-f", "-", stdin=json.dumps(policy))
    warning = "warning: callers without a token may write job *: rule 1 of policy anonymous\n"
    assert (done.code, done.err) == (0, warning)
    assert warning in cli("status").err
