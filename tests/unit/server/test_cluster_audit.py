"""The audit log routes and their permissions."""

from __future__ import annotations

import base64
import io
import os

import pytest

from heroctl_core.client import credentials
from heroctl_core.errors import CommandRejected, UsageError
from heroctl_core.services.access_control.authorization import Actor, Policy, Rule
from heroctl_core.services.audit import verify_chain
from tests.harness.in_memory.memory_node import ServedNode

AUDITOR = {"resource": "operator", "name": "audit", "actions": ["read"]}
WRITER = {"resource": "job", "name": "*", "actions": ["write"]}


def test_record_identifies_the_token_or_local_user_without_secrets(
    served: ServedNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(credentials, "get_login_name", lambda: "local:1234")
    token = served.token(AUDITOR, WRITER)
    served.node.secrets.put("first", "makes the keyring too")
    served.client(token).request("PUT", "/v1/jobs/web", body={"spec": {"image": "shop"}})
    served.client().request("PUT", "/v1/secrets/key", body={"value": "hush"})
    response = served.client(token).get("/v1/audit", {"limit": 2}).body
    rows = [[r[k] for k in ("actor", "source", "what", "result")] for r in response["items"]]
    assert rows == [
        ["test", "127.0.0.1", ["put job web"], "applied"],
        ["local:1234", f"local:{os.getuid()}", ["put secret key"], "applied"],
    ]
    accessor = served.node.acl.get_token("test").accessor
    [created] = [r for r in served.node.audit.list() if "token" in r.what[0]]
    assert created.what == (f"put token test ({accessor})",)
    assert token.split("_", 2)[2].encode() not in served.node.audit.chain()


def test_snapshots_and_membership_requests_are_audited(served: ServedNode) -> None:
    """They change no row. A snapshot succeeds even if it cannot be audited."""
    rights = {"resource": "*", "name": "*", "actions": ["read", "save", "write", "delete"]}
    client = served.client(served.token(rights))
    client.download("/v1/snapshot", None, io.BytesIO())
    with pytest.raises(CommandRejected, match="ghost is no member"):
        client.request("DELETE", "/v1/cluster/members/ghost")
    client.request("POST", "/v1/cluster/transfer-leader", body={"to": "memory"})
    served.node.replicator.go_read_only()
    client.download("/v1/snapshot", None, io.BytesIO())
    records = served.node.audit.list(rights=True, consistency="stale")[2:]
    assert [(record.actor, record.what[0]) for record in records] == [
        ("test", "save snapshot memory"),
        ("test", "remove member ghost"),
        ("test", "transfer leader memory"),
    ]


def test_certificate_revocation_is_audited_with_the_member_name(served: ServedNode) -> None:
    """Revoking requires the same permission as removing that member."""
    rule = Rule("operator", "ghost", ("delete",))
    may = Actor("ann", (Policy("one", (rule,)),))
    may_not = Actor("bob")
    for actor, refusal in (may, "ghost is no member"), (may_not, "bob may not delete operator"):
        with pytest.raises(CommandRejected, match=refusal):
            served.node.members.remove("ghost", revoke=True, actor=actor)
    records = served.node.audit.list(rights=True)
    assert [(record.actor, *record.what) for record in records] == [
        ("ann", "remove member ghost and revoke its certificates")
    ]


def test_audit_log_requires_permission_to_read_it(served: ServedNode) -> None:
    """The log contains the names of secrets and policies."""
    client = served.client(served.token(WRITER))
    for path in ("/v1/audit", "/v1/audit/chain"):
        with pytest.raises(CommandRejected, match="test may not read operator audit"):
            client.get(path)


def test_after_returns_the_next_records_without_gaps(served: ServedNode) -> None:
    for n in range(5):
        served.node.jobs.put(f"job-{n}", {})
    served.node.acl.put_policy("none", [])
    client = served.client()

    def list_numbers(**query: object) -> list[int]:
        return [record["number"] for record in client.get("/v1/audit", query).body["items"]]

    assert list_numbers() == [1, 2, 3, 4, 5, 6]
    assert list_numbers(limit=2) == [5, 6]
    assert list_numbers(limit=2, after=1) == [2, 3]
    assert list_numbers(after=6) == []
    assert list_numbers(rights=1) == [6]
    with pytest.raises(UsageError, match="limit is '0'"):
        list_numbers(limit=0)


def test_audit_chain_can_be_verified_without_a_quorum(served: ServedNode) -> None:
    served.node.jobs.put("web", {})
    served.node.replicator.go_read_only()
    response = served.client().get("/v1/audit/chain", {"consistency": "stale"})
    assert response.age_s is not None
    assert verify_chain(base64.b64decode(response.body["chain"])) == 1
