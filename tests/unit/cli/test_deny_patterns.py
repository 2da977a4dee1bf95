"""A deny rule whose pattern cannot match what was meant is accepted with a warning."""

from __future__ import annotations

import json
from collections.abc import Iterator
from pathlib import Path

import pytest

from heroctl_cli.main import run
from heroctl_core.values.deny_patterns import find_pattern_mistake, list_pattern_warnings
from tests.harness.in_memory.memory_node import ServedNode, serve

RULES = [
    {"resource": "job", "name": "a, b", "actions": ["read"]},
    {"resource": "job", "name": "pay-*, hr-*", "actions": ["read"], "effect": "deny"},
]
POLICY = {"kind": "policy", "name": "look", "rules": RULES}
WARNING = (
    "rule 2 of policy look may deny nothing with 'pay-*, hr-*': it is one pattern, not a list; "
    "write one rule for each pattern"
)


@pytest.fixture
def served(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[ServedNode]:
    monkeypatch.setenv("HEROCTL_DATA_DIR", str(tmp_path))
    with serve(tmp_path) as node:
        yield node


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
def test_ordinary_pattern_causes_no_warning(resource: str, pattern: str) -> None:
    assert find_pattern_mistake(resource, pattern) is None


def test_commands_warn_once_and_accept_the_policy(
    served: ServedNode, tmp_path: Path, capfd: pytest.CaptureFixture[str]
) -> None:
    file = tmp_path / "policy.json"
    token = {"kind": "token", "name": "auditor", "policies": ["look"]}
    file.write_text(json.dumps([POLICY, token]))
    single = tmp_path / "single.json"
    single.write_text(json.dumps(POLICY))
    for command in (
        ["apply", "-f", str(file), "--dry-run"],
        ["apply", "-f", str(file)],
        ["apply", "-f", str(file)],
        ["acl", "policy", "put", "-f", str(single)],
        ["acl", "can", "auditor", "read", "job/a, b"],
    ):
        assert run(command) == 0
        assert capfd.readouterr().err.count(f"warning: {WARNING}") == 1, command
    assert len(served.node.acl.get_policy("look").rules) == 2


def test_api_returns_the_warning(served: ServedNode) -> None:
    client = served.client()
    check = {"operations": [{"action": "put", **POLICY}]}
    checked = client.request("POST", "/v1/check", body=check).body
    assert checked == {"items": [], "warnings": [WARNING]}
    assert client.request("PUT", "/v1/acl/policies/look", body=POLICY).body["warnings"] == [WARNING]


def test_library_logs_the_warning(served: ServedNode, caplog: pytest.LogCaptureFixture) -> None:
    served.node.acl.put_policy("look", iter(RULES))
    assert caplog.messages == [WARNING]
    served.client().acl.put_policy("look", iter(RULES))
    assert caplog.messages == [WARNING] * 3  # The node and the client have each logged it.


def test_allow_rule_causes_no_warning() -> None:
    assert list_pattern_warnings("look", RULES[:1]) == []
