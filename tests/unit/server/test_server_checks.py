"""`POST /v1/check`: what a write would be told, without the write."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

import pytest

from heroctl_core.catalogue.catalogue import Catalogue
from heroctl_core.errors import HeroctlError
from heroctl_core.server import operations
from heroctl_core.state.machine import Row, View
from tests.harness.memory_node import ServedNode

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
    """Number and message of what would be refused."""
    body = {"operations": [{"action": "put", **each} for each in operations]}
    told = served.client(token).write("POST", "/v1/check", body).body
    return [
        (problem["operation"], problem["reason"], problem["detail"]) for problem in told["items"]
    ]


def test_every_kind_is_checked_and_nothing_written(served: ServedNode) -> None:
    """Each may refer to those before it. Nothing is left: no row, no keyring, no audit record."""
    *fine, old = PUTS
    late = (8, "invalid", "series cpu: time 1 is before the window of 7 days")
    assert check(served, *fine, old) == [late]
    machine = served.node.replicator.machine
    assert machine.revision == 0 and machine.fingerprints() == {}
    assert served.node.audit.list() == []


def test_all_refusals_are_told(served: ServedNode) -> None:
    """By number, in the words of the write; what was refused is not there for the next one."""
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


def test_what_is_there_counts(served: ServedNode) -> None:
    """A job that a route leads to, a policy that a token has, a place that is taken."""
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


def test_who_may_nothing_has_nothing_copied(
    served: ServedNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Any token may ask, and all policies and tokens or all metrics were copied each time."""
    token, copied = served.token({"resource": "node", "name": "n", "actions": ["write"]}), []

    def trial(view: View, rows: Iterable[Row], time_ms: int) -> Catalogue:
        copied.extend(rows)
        return checks_trial(view, copied, time_ms)

    checks_trial = operations.create_dry_run_catalogue
    monkeypatch.setattr(operations, "create_dry_run_catalogue", trial)
    told = check(served, *PUTS[1:], token=token)
    assert [reason for _, reason, _ in told] == ["denied"] * 7 and copied == []


def test_a_token_hears_what_it_may_not(served: ServedNode) -> None:
    """The rights of each write, and no more is told to who lacks them."""
    token = served.token({"resource": "job", "name": "*", "actions": ["write"]})
    assert [(number, reason) for number, reason, _ in check(served, *PUTS, token=token)] == [
        (number, "denied") for number in (1, 2, 3, 4, 6, 7, 8)
    ]


@pytest.mark.parametrize(
    ("operation", "said"),
    [
        (5, "operations.0. is a number, not a map"),
        ({"kind": "job", "name": "x"}, "operation 1: action is missing"),
        ({"kind": "jbo", "name": "x", "action": "put"}, "operation 1: kind is 'jbo'; allowed: job"),
        ({"kind": "job", "name": "x", "action": "get"}, "action is 'get'; allowed: put, delete"),
    ],
)
def test_what_is_no_operation_is_refused(served: ServedNode, operation: Any, said: str) -> None:
    """As in a transaction."""
    with pytest.raises(HeroctlError, match=said):
        served.client().write("POST", "/v1/check", {"operations": [operation]})
