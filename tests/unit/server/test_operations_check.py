"""`POST /v1/check`: validate writes without applying them."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

import pytest

from heroctl_core.errors import HeroctlError
from heroctl_core.server import operations
from heroctl_core.services.catalogue import Catalogue
from heroctl_core.state.view import Row, View
from tests.harness.in_memory.memory_node import ServedNode

PUTS: list[dict[str, Any]] = [
    {"kind": "node", "name": "n", "address": "10.0.0.1"},
    {"kind": "policy", "name": "p", "rules": [{"resource": "*", "name": "*", "actions": ["*"]}]},
    {"kind": "role", "name": "r", "policies": ["p"]},
    {"kind": "token", "name": "t", "roles": ["r"]},
    {"kind": "job", "name": "web", "spec": {"image": "web:2"}},
    {"kind": "secret", "name": "s", "value": "fake"},
    {"kind": "ingress", "name": "i", "host": "a.example", "job": "web", "port": 80},
    {"kind": "metrics", "series": "cpu", "samples": [[1, 1.0]]},
]


def check(served: ServedNode, *operations: dict[str, Any], token: str | None = None) -> Any:
    """Return the number, reason and message of each operation that would be rejected."""
    body = {"operations": [{"action": "put", **item} for item in operations]}
    result = served.client(token).request("POST", "/v1/check", body=body).body
    return [
        (problem["operation"], problem["reason"], problem["detail"]) for problem in result["items"]
    ]


def test_every_kind_is_checked_without_writing(served: ServedNode) -> None:
    """An operation may refer to the earlier ones."""
    *fine, old = PUTS
    late = (8, "invalid", "series cpu: time 1 is before the window of 7 days")
    assert check(served, *fine, old) == [late]
    machine = served.node.replicator.machine
    assert machine.revision == 0 and machine.fingerprints() == {}
    assert served.node.audit.list() == []


def test_all_rejected_operations_are_reported(served: ServedNode) -> None:
    """Later operations do not see the rejected ones."""
    assert check(
        served,
        {"kind": "job", "name": "web", "spec": 5},
        {"kind": "job", "name": "../x", "spec": {}},
        {"kind": "job", "name": "y", "spec": {}, "lables": {}},
        {"kind": "ingress", "name": "i", "host": "a.example", "job": "web", "port": 80},
        {"kind": "job", "name": "good", "spec": {}},
        {"kind": "secret", "name": "s"},
    ) == [
        (1, "invalid", "spec of job web is a number, not a map"),
        (2, "invalid", "job name '../x' has \"..\" in it"),
        (
            3,
            "invalid",
            (
                "job: unknown field lables; did you mean labels?; "
                "allowed: kind, labels, meta, name, spec"
            ),
        ),
        (4, "invalid", "ingress i: job web does not exist"),
        (6, "invalid", "secret s: specify exactly one of value and value_base64"),
    ]


def test_check_takes_existing_resources_into_account(served: ServedNode) -> None:
    node = served.node
    node.jobs.put("web", {})
    node.ingress.put("mine", host="a.example", job="web", port=80)
    node.ingress.put("theirs", host="b.example", job="web", port=80)
    node.acl.put_policy("p", [])
    node.acl.put_token("t", ["p"])
    route = {"kind": "ingress", "job": "web", "port": 80}
    assert check(served, {**route, "name": "new", "host": "b.example"}) == [
        (1, "conflict", "ingress new: b.example/ is taken by ingress theirs")
    ]
    swapped = {**route, "name": "mine", "host": "b.example"}, {
        **route, "name": "theirs", "host": "a.example"}  # fmt: skip
    assert check(served, *swapped) == []
    gone = {"action": "delete", "kind": "policy", "name": "p"}
    assert check(served, {"kind": "token", "name": "new", "policies": ["p"]}, gone) == [
        (2, "conflict", "policy p is used by token new")
    ]
    assert check(served, {"action": "delete", "kind": "job", "name": "web"}) == [
        (1, "conflict", "job web is used by ingress mine")
    ]
    routes = [{"action": "delete", "kind": "ingress", "name": name} for name in ("mine", "theirs")]
    assert check(served, *routes, {"action": "delete", "kind": "job", "name": "web"}) == []


def test_denied_operations_copy_no_rows(
    served: ServedNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Any token may call this route, so copying whole tables would be a cheap way to add load."""
    token = served.token({"resource": "node", "name": "n", "actions": ["write"]})
    copied = []

    def record_copied_rows(view: View, rows: Iterable[Row], time_ms: int) -> Catalogue:
        copied.extend(rows)
        return checks_trial(view, copied, time_ms)

    checks_trial = operations.create_dry_run_catalogue
    monkeypatch.setattr(operations, "create_dry_run_catalogue", record_copied_rows)
    result = check(served, *PUTS[1:], token=token)
    assert [reason for _, reason, _ in result] == ["denied"] * 7 and copied == []


def test_check_reports_missing_permissions(served: ServedNode) -> None:
    token = served.token({"resource": "job", "name": "*", "actions": ["write"]})
    assert [(number, reason) for number, reason, _ in check(served, *PUTS, token=token)] == [
        (number, "denied") for number in (1, 2, 3, 4, 6, 7, 8)
    ]


@pytest.mark.parametrize(
    ("operation", "message"),
    [
        (5, "operations.0. is a number, not a map"),
        ({"kind": "job", "name": "x"}, "operation 1: action is missing"),
        ({"kind": "jbo", "name": "x", "action": "put"}, "operation 1: kind is 'jbo'; allowed: job"),
        ({"kind": "job", "name": "x", "action": "get"}, "action is 'get'; allowed: put, delete"),
    ],
)
def test_malformed_operation_is_rejected(served: ServedNode, operation: Any, message: str) -> None:
    with pytest.raises(HeroctlError, match=message):
        served.client().request("POST", "/v1/check", body={"operations": [operation]})


@pytest.mark.parametrize("path", ["/v1/check", "/v1/transaction"])
def test_other_threads_run_between_many_secrets(
    served: ServedNode, monkeypatch: pytest.MonkeyPatch, path: str
) -> None:
    pauses: list[None] = []
    monkeypatch.setattr(operations, "yield_gil", lambda: pauses.append(None))
    puts = [{"action": "put", "kind": "secret", "name": f"s{n}", "value": "v"} for n in range(20)]
    served.client().request("POST", path, body={"operations": puts})
    assert len(pauses) == 20 // operations._SECRETS_PER_STEP
