"""The cluster membership routes and their permissions."""

from __future__ import annotations

import pytest

from heroctl_core.errors import CommandRejected, HeroctlError, ReadOnly, RecoveryError, UsageError
from tests.harness.in_memory.memory_node import ServedNode

TRANSFER = "/v1/cluster/transfer-leader"


def test_any_token_may_list_members(served: ServedNode) -> None:
    """A stale read returns the local view, even without a quorum."""
    client = served.client(served.token({"resource": "job", "name": "x", "actions": ["read"]}))
    [member] = client.get("/v1/cluster/members").body["items"]
    assert (member["name"], member["role"], member["is_leader"]) == ("memory", "voter", True)
    assert (member["lag"], member["heard_s"]) == (0, 0.0)
    served.node.replicator.go_read_only()
    with pytest.raises(ReadOnly):
        client.get("/v1/cluster/members")
    stale = client.get("/v1/cluster/members", {"consistency": "stale"})
    assert [m["is_leader"] for m in stale.body["items"]] == [False]
    assert stale.age_s is not None


@pytest.mark.parametrize(
    ("action", "is_shown"), [("read", True), ("list", False), ("write", False)]
)
def test_member_addresses_and_keys_require_operator_read_permission(
    served: ServedNode, monkeypatch: pytest.MonkeyPatch, action: str, *, is_shown: bool
) -> None:
    monkeypatch.setattr(served.node._key_change, "get_member_keys", lambda: {"memory": "0" * 16})
    rule = {"resource": "operator", "name": "memory", "actions": [action]}
    client = served.client(served.token(rule))
    [listed] = client.get("/v1/cluster/members").body["items"]
    [seen] = client.get("/v1/status").body["members"]
    assert seen["name"] == "memory"
    assert (seen["address"] is not None, listed["address"] is not None) == (is_shown, is_shown)
    assert ("key_id" in listed) == is_shown
    assert served.client().get("/v1/status").body["members"][0]["address"] is not None


def test_membership_changes_require_operator_permissions(served: ServedNode) -> None:
    client = served.client(served.token({"resource": "*", "name": "*", "actions": ["read"]}))
    for method, path, body in (
        ("POST", TRANSFER, {"to": "memory"}),
        ("DELETE", "/v1/cluster/members/memory", None),
    ):
        with pytest.raises(CommandRejected, match="may not"):
            client.request(method, path, body=body)


def test_revocation_is_rejected_without_tls(served: ServedNode) -> None:
    path = "/v1/cluster/members/memory?revoke=1"
    with pytest.raises(UsageError, match="does not use TLS"):
        served.client().request("DELETE", path)


def test_leadership_transfer_is_authorized_by_target_name(served: ServedNode) -> None:
    rule = {"resource": "operator", "name": "mem*", "actions": ["write"]}
    client = served.client(served.token(rule))
    assert client.request("POST", TRANSFER, body={"to": "memory"}).body["name"] == "memory"
    with pytest.raises(CommandRejected, match="may not"):
        client.request("POST", TRANSFER, body={})


@pytest.mark.parametrize(
    ("method", "path", "body", "reason"),
    [
        ("DELETE", "/v1/cluster/members/nobody", None, "not_found"),
        ("DELETE", "/v1/cluster/members/memory", None, "refused"),
        ("POST", TRANSFER, {"to": "nobody"}, "not_found"),
        ("POST", TRANSFER, {}, "refused"),
        ("POST", TRANSFER, {"to": 5}, "invalid"),
        ("POST", TRANSFER, {"from": "memory"}, "invalid"),
        ("POST", "/v1/cluster/join", {}, "invalid"),
        ("POST", "/v1/cluster/join", {"address": "127.0.0.1:7101"}, "refused"),
    ],
)
def test_impossible_membership_request_reports_its_reason(
    served: ServedNode, method: str, path: str, body: object, reason: str
) -> None:
    with pytest.raises(HeroctlError) as caught:
        served.client().request(method, path, body=body)
    assert caught.value.reason == reason


def test_token_cannot_make_a_node_join(served: ServedNode) -> None:
    """Only the local operator decides which cluster a machine belongs to."""
    client = served.client(served.token())
    with pytest.raises(CommandRejected, match="on the node's own machine"):
        client.request("POST", "/v1/cluster/join", body={"address": "127.0.0.1:7101"})


def test_last_voter_cannot_be_removed(served: ServedNode) -> None:
    with pytest.raises(RecoveryError) as caught:
        served.client().request("DELETE", "/v1/cluster/members/memory")
    assert caught.value.exit_code == 9
