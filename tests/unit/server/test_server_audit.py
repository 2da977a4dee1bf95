"""The routes of the audit log: what they say, and to whom."""

from __future__ import annotations

import base64
import io
import os

import pytest

from heroctl_core.catalogue.access_control.authorization import Actor, Policy, Rule
from heroctl_core.catalogue.audit import verify_chain
from heroctl_core.client import credentials
from heroctl_core.errors import CommandRejected, UsageError
from tests.harness.memory_node import ServedNode

AUDITOR = {"resource": "operator", "name": "audit", "actions": ["read"]}
WRITER = {"resource": "job", "name": "*", "actions": ["write"]}


def test_a_record_tells_a_token_from_the_operator(
    served: ServedNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The token's name and address over TCP, over the socket who logged in and the user's id;
    nothing secret."""
    monkeypatch.setattr(credentials, "get_login_name", lambda: "local:1234")
    token = served.token(AUDITOR, WRITER)
    served.node.secrets.put("first", "makes the keyring too")
    served.client(token).write("PUT", "/v1/jobs/web", {"spec": {"image": "shop"}})
    served.client().write("PUT", "/v1/secrets/key", {"value": "hush"})
    answer = served.client(token).get("/v1/audit", {"limit": 2}).body
    shown = [[r[k] for k in ("actor", "source", "what", "result")] for r in answer["items"]]
    assert shown == [
        ["test", "127.0.0.1", ["put job web"], "applied"],
        ["local:1234", f"local:{os.getuid()}", ["put secret key"], "applied"],
    ]
    accessor = served.node.acl.get_token("test").accessor
    [made] = [r for r in served.node.audit.list() if "token" in r.what[0]]
    assert made.what == (f"put token test ({accessor})",)
    assert token.split("_", 2)[2].encode() not in served.node.audit.chain()


def test_who_takes_a_snapshot_or_orders_members_about_is_told(served: ServedNode) -> None:
    """They change no row. A snapshot also works when it cannot be told."""
    rights = {"resource": "*", "name": "*", "actions": ["read", "save", "write", "delete"]}
    client = served.client(served.token(rights))
    client.download("/v1/snapshot", None, io.BytesIO())
    with pytest.raises(CommandRejected, match="ghost is no member"):
        client.write("DELETE", "/v1/cluster/members/ghost")
    client.write("POST", "/v1/cluster/transfer-leader", {"to": "memory"}, retry=False)
    served.node.replicator.go_read_only()
    client.download("/v1/snapshot", None, io.BytesIO())
    told = served.node.audit.list(rights=True, consistency="stale")[2:]
    assert [(record.actor, record.what[0]) for record in told] == [
        ("test", "save snapshot memory"),
        ("test", "remove member ghost"),
        ("test", "transfer leader memory"),
    ]


def test_revoked_certificates_are_told_with_their_member(served: ServedNode) -> None:
    """Also of who may remove that one only; others are refused as for a plain removal."""
    rule = Rule("operator", "ghost", ("delete",))
    may, may_not = Actor("ann", (Policy("one", (rule,)),)), Actor("bob")
    for actor, refusal in (may, "ghost is no member"), (may_not, "bob may not delete operator"):
        with pytest.raises(CommandRejected, match=refusal):
            served.node.members.remove("ghost", revoke=True, actor=actor)
    told = served.node.audit.list(rights=True)
    assert [(record.actor, *record.what) for record in told] == [
        ("ann", "remove member ghost and revoke its certificates")
    ]


def test_it_is_for_who_may_read_it(served: ServedNode) -> None:
    """The right to read `operator/audit`; names of secrets and policies are in it."""
    client = served.client(served.token(WRITER))
    for path in ("/v1/audit", "/v1/audit/chain"):
        with pytest.raises(CommandRejected, match="test may not read operator audit"):
            client.get(path)


def test_it_is_read_on_from_a_number(served: ServedNode) -> None:
    """The first ones behind it, so that nobody who comes back misses any."""
    for n in range(5):
        served.node.jobs.put(f"job-{n}", {})
    served.node.acl.put_policy("none", [])
    client = served.client()

    def numbers(**query: object) -> list[int]:
        return [record["number"] for record in client.get("/v1/audit", query).body["items"]]

    assert numbers() == [1, 2, 3, 4, 5, 6]
    assert numbers(limit=2) == [5, 6]
    assert numbers(limit=2, after=1) == [2, 3]
    assert numbers(after=6) == []
    assert numbers(rights=1) == [6]
    with pytest.raises(UsageError, match="limit is '0'"):
        numbers(limit=0)


def test_who_asks_can_verify_it(served: ServedNode) -> None:
    """The chain as it is kept, also from a node without a quorum."""
    served.node.jobs.put("web", {})
    served.node.replicator.go_read_only()
    answer = served.client().get("/v1/audit/chain", {"consistency": "stale"})
    assert answer.age_s is not None
    assert verify_chain(base64.b64decode(answer.body["chain"])) == 1
