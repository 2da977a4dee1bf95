"""A deny rule whose pattern cannot match what was meant is refused, unless it is already stored."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from heroctl_core import Invalid
from heroctl_core.services.access_control.authorization import OPERATOR
from heroctl_core.state.acl_commands import PutPolicy
from heroctl_core.values.deny_patterns import find_pattern_mistake, list_pattern_warnings
from tests.harness.cli.hints import run_hinted_commands
from tests.harness.cli.results import Cli
from tests.harness.in_memory.memory_node import ServedNode

RULES = [
    {"resource": "job", "name": "a, b", "actions": ["read"], "effect": "allow"},
    {"resource": "job", "name": "pay-*, hr-*", "actions": ["read"], "effect": "deny"},
]
POLICY = {"kind": "policy", "name": "look", "rules": RULES}
MISTAKE = "with 'pay-*, hr-*': it is one pattern, not a list; write one rule for each pattern"


def store_policy(served: ServedNode) -> None:
    """Write the policy as an older release did, or as a replayed log entry does."""
    served.node._catalogue.writer.write(PutPolicy("look", RULES, None), OPERATOR)


@pytest.mark.parametrize(
    ("resource", "pattern"),
    [
        *(("job", each) for each in ("pay-*,hr-*", "pay-* hr-*", "pay-*|hr-*", "pay;hr")),
        *(("job", each) for each in ("{pay,hr}-*", "${TEAM}-*", "$TEAM-*", "[pay-*, hr-*]")),
        *(("job", each) for each in ("^pay", "pay$", "pay-.*", ".*", "pay.+", "(pay)", r"pay\d")),
        *(("job", each) for each in ("[^p]*", "pay-[0-9]+", "pay-[0-9", "!shop-*", "'pay-*'")),
        *(("job", each) for each in ("pay-%", "pay-", "job/pay-*", "jobs/*")),
        *(("setting", each) for each in ("/pay/*", "pay/", "pay//*", "./pay/*", "../pay")),
        *(("secret", each) for each in ("legal/+/x", "+/x", "legal/+")),
        ("*", "pay-*, hr-*"),
        ("acl", "token/ci"),
        ("metrics", "pay-*"),
        ("extension", "Pay*"),
        ("operator", "audit/*"),
        ("snapshot", "daily-*"),
    ],
)
def test_mistaken_pattern_is_explained(resource: str, pattern: str) -> None:
    assert find_pattern_mistake(resource, pattern)


@pytest.mark.parametrize(
    ("resource", "pattern"),
    [
        *(("job", each) for each in ("*", "pay", "pay-*", "*-prod", "pay-?", "[!p]*", "db[0-9]")),
        *(("setting", each) for each in ("pay/*", "pay/**", "db.*", "*/.env", "jobs/*", "größe")),
        ("ingress", "host:*.example.org"),
        ("setting", "c++/*"),
        ("lock", "task/*"),
        ("metrics", "pay_[a-z]*"),
        ("backup", "run/*"),
        ("snapshot", "*"),
    ],
)
def test_ordinary_pattern_is_no_mistake(resource: str, pattern: str) -> None:
    assert find_pattern_mistake(resource, pattern) is None


@pytest.mark.parametrize("is_stored", [False, True])
@pytest.mark.parametrize("command", ["apply", "apply --dry-run", "acl policy put"])
def test_commands_refuse_the_policy(
    cli: Cli, served: ServedNode, command: str, is_stored: bool
) -> None:
    if is_stored:
        store_policy(served)
    documents = [{**POLICY, "name": "first", "rules": []}, POLICY]
    done = cli(*command.split(), "-f", "-", stdin=json.dumps(documents))
    assert done.code == 2 and f"rule 2 would deny nothing {MISTAKE}" in done.err
    assert [policy.name for policy in served.node.acl.list_policies()] == ["look"] * is_stored


def test_library_and_api_refuse_the_policy(served: ServedNode) -> None:
    acl = served.node.acl
    for put in (acl.put_policy, acl.policies.put_command, served.client().acl.put_policy):
        with pytest.raises(Invalid, match="policy look, rule 2 would deny nothing"):
            put("look", iter(RULES))
    assert not acl.list_policies()


def test_hint_for_a_list_leads_to_rules_that_deny(served: ServedNode) -> None:
    """`pay-*??hr-*` would be accepted, and would deny neither prefix."""
    acl = served.node.acl
    with pytest.raises(Invalid) as refused:
        acl.put_policy("look", RULES)
    assert str(refused.value.hint).startswith("correct the rule; only if a single name")
    denials = [{**RULES[1], "name": pattern} for pattern in ("pay-*", "hr-*")]
    acl.put_policy("look", [{**RULES[0], "name": "*"}, *denials])
    acl.put_token("auditor", ["look"])
    allowed = [job for job in ("pay-1", "hr-1", "web") if acl.can("auditor", "read", "job", job)]
    assert allowed == ["web"]


def test_question_mark_denies_a_name_with_an_unusual_character(served: ServedNode) -> None:
    acl = served.node.acl
    with pytest.raises(Invalid) as refused:
        acl.put_policy("look", [RULES[0], {**RULES[1], "name": "a, b"}])
    assert "write ? in its place" in str(refused.value.hint)
    acl.put_policy("look", [RULES[0], {**RULES[1], "name": "a??b"}])
    acl.put_token("auditor", ["look"])
    assert acl.can("auditor", "read", "job", "a, b").why == "rule 2 of policy look denies it"


@pytest.mark.process
def test_status_names_a_stored_policy_until_it_is_corrected(
    cli: Cli, served: ServedNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert not served.node.status().warnings
    store_policy(served)
    [warning] = served.node.status().warnings
    assert warning.startswith(f"rule 2 of policy look may deny nothing {MISTAKE}")
    reader = served.client(served.token({"resource": "job", "name": "*", "actions": ["read"]}))
    assert "pay-" not in json.dumps(reader.get("/v1/status").body)
    monkeypatch.setenv("VISUAL", "sed -i 's/, hr-[*]//'")
    run_hinted_commands(cli, warning)
    assert not served.node.status().warnings


def test_stored_policy_is_restored_unchanged(
    cli: Cli, served: ServedNode, key_file: Path, tmp_path: Path
) -> None:
    store_policy(served)
    rules = served.node.acl.get_policy("look").rules
    archive = tmp_path / "a.tar.gz"
    assert cli("snapshot", "save", archive).code == 0
    restore = ("snapshot", "restore-object", archive, "--key-file", key_file, "--yes")
    assert cli(*restore, "policy/look").out == "policy look: nothing was changed\n"
    for selector in ("policy/look", "policy/*", "--deleted"):
        served.node.acl.delete_policy("look")
        done = cli(*restore, selector)
        assert done.code == 0, done.err
        assert served.node.acl.get_policy("look").rules == rules


def test_allow_rule_causes_no_warning() -> None:
    assert list_pattern_warnings("look", RULES[:1]) == []
