"""`POST /v1/read`: read many resources in one request."""

from __future__ import annotations

from typing import Any

import pytest

from heroctl_core.errors import CommandRejected
from tests.harness.in_memory.memory_node import ServedNode

PUTS: dict[str, dict[str, Any]] = {
    "nodes/n": {"kind": "node", "address": "10.0.0.1"},
    "acl/policies/p": {"kind": "policy", "rules": []},
    "acl/roles/r": {"kind": "role", "policies": ["p"]},
    "acl/tokens/t": {"kind": "token", "roles": ["r"]},
    "jobs/web": {"kind": "job", "spec": {"image": "web:2"}},
    "secrets/s": {"kind": "secret", "value": "fake"},
    "settings/a/b": {"kind": "setting", "value": 1},
    "ingress/i": {"kind": "ingress", "host": "a.example", "job": "web", "port": 80},
}


def read(served: ServedNode, *rows: str, token: str | None = None) -> Any:
    """Read resources named like `job/web` and return the response body."""
    named = [row.split("/", 1) for row in rows]
    operations = [{"action": "get", "kind": kind, "name": name} for kind, name in named]
    return served.client(token).request("POST", "/v1/read", body={"operations": operations}).body


def test_batch_read_matches_individual_gets(served: ServedNode) -> None:
    """Missing resources are omitted."""
    client = served.client()
    rows = []
    individually = []
    for path, document in PUTS.items():
        client.request("PUT", f"/v1/{path}", body=document)
        individually.append(client.get(f"/v1/{path}").body)
        rows.append(f"{document['kind']}/{individually[-1]['name']}")
    result = read(served, "job/none", *rows, "token/none")
    assert result == {"items": individually, "refused": [], "next": None}
    assert individually[5]["value"] == "fake"


def test_denied_reads_are_reported_by_operation_number(served: ServedNode) -> None:
    """The denial does not reveal whether the resource exists."""
    served.node.acl.bootstrap()
    served.node.jobs.put("web", {})
    served.node.secrets.put("db", "fake")
    served.node.acl.put_policy("p", [{"resource": "job", "name": "w*", "actions": ["read"]}])
    token = str(served.node.acl.put_token("t", ["p"]).text)
    result = read(served, "secret/db", "job/web", "job/x", "job/wx", token=token)
    assert [item["name"] for item in result["items"]] == ["web"]
    assert [(each["operation"], each["reason"]) for each in result["refused"]] == [
        (1, "denied"),
        (3, "denied"),
    ]


@pytest.mark.parametrize(("route", "action"), [("read", "get"), ("check", "delete")])
def test_new_permissions_apply_to_batches_on_a_lagging_node(
    served: ServedNode, monkeypatch: pytest.MonkeyPatch, route: str, action: str
) -> None:
    served.node.acl.bootstrap()
    served.node.jobs.put("web", {})
    served.node.acl.put_policy("p", [])
    token = str(served.node.acl.put_token("t", ["p"]).text)
    rule = {"resource": "job", "name": "*", "actions": ["read", "delete"]}
    rights = [[rule]]
    barrier = served.node.replicator.read_barrier

    def catch_up() -> Any:
        if rights:
            served.node.acl.put_policy("p", rights.pop())
        return barrier()

    monkeypatch.setattr(served.node.replicator, "read_barrier", catch_up)
    operations = [{"action": action, "kind": "job", "name": "web"}]
    result = (
        served.client(token).request("POST", f"/v1/{route}", body={"operations": operations}).body
    )
    assert not result.get("refused") and len(result["items"]) == (route == "read")


def test_oversized_response_reports_where_to_continue(
    served: ServedNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name in "abc":
        served.node.jobs.put(name, {})
    monkeypatch.setattr("heroctl_core.server.pages.PAGE_BYTES", 1)
    result = read(served, "job/a", "job/b", "job/c")
    assert ([item["name"] for item in result["items"]], result["next"]) == (["a"], 2)


def test_unknown_field_is_rejected(served: ServedNode) -> None:
    """A client that requests a version must not silently get the latest one."""
    operation = {"action": "get", "kind": "job", "name": "web", "version": 2}
    with pytest.raises(CommandRejected, match="job: unknown field version"):
        served.client().request("POST", "/v1/read", body={"operations": [operation]})
