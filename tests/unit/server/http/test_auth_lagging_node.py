"""Authorization on a node that lags behind the cluster: stale state does not decide a request."""

from __future__ import annotations

import json
from http.client import IncompleteRead

import pytest

from heroctl_core.server import pages
from tests.harness.in_memory.lagging_node import READ, WEB, copy_state, send_write
from tests.harness.in_memory.memory_node import ServedNode
from tests.harness.raw_http import send_raw


def test_valid_token_is_accepted_by_a_node_that_just_started(served: ServedNode) -> None:
    """The node checks the token again after it has caught up."""
    token = served.token()
    served.node.replicator.fall_behind()
    assert send_raw(served, "GET", "/v1/jobs", Authorization=f"Bearer {token}")[0] == 200
    served.node.replicator.fall_behind()
    assert send_write(served, "PUT", "/v1/jobs/web", WEB, token) == 200
    assert served.node.jobs.get("web").spec == WEB["spec"]


def test_node_without_its_state_checks_a_token_only_after_catching_up(served: ServedNode) -> None:
    """The rows that it has so far may accept a token that was revoked since."""
    headers = {"Authorization": f"Bearer {served.token()}"}
    replicator = served.node.replicator
    unfinished = copy_state(served)
    unfinished.is_incomplete = True
    replicator.fall_behind(unfinished)
    assert send_raw(served, "GET", "/v1/jobs?consistency=stale", **headers)[0] == 503
    replicator.go_read_only()
    status, _, body = send_raw(served, "GET", "/v1/status", **headers)
    assert (status, json.loads(body)["reason"]) == (503, "no_leader")
    assert send_raw(served, "GET", "/metrics", **headers)[0] == 503
    assert "heroctl_raft_has_quorum 0" in served.client().get("/metrics").body
    replicator.go_normal()
    assert send_raw(served, "GET", "/v1/jobs", **headers)[0] == 200


def test_newly_granted_permissions_apply_on_a_lagging_node(served: ServedNode) -> None:
    token = served.token(READ)
    before = copy_state(served)
    served.node.acl.put_policy("test", [READ | {"actions": ["read", "write"]}])
    served.node.replicator.fall_behind(before)
    assert send_write(served, "PUT", "/v1/jobs/web", WEB, token) == 200
    served.node.replicator.fall_behind(before)
    put = {"action": "put", "kind": "job", "name": "web", **WEB}
    assert send_write(served, "POST", "/v1/transaction", {"operations": [put]}, token) == 200
    assert send_write(served, "DELETE", "/v1/jobs/web", None, token) == 403


def test_anonymous_policy_applies_on_a_lagging_node(served: ServedNode) -> None:
    served.node.acl.put_policy("anonymous", [READ | {"name": "*"}])
    served.node.replicator.fall_behind()
    assert send_raw(served, "GET", "/v1/jobs")[0] == 200


@pytest.mark.parametrize("path", ["/v1/jobs/web", "/v1/watch", "/v1/snapshot"])
def test_node_that_cannot_catch_up_returns_503(served: ServedNode, path: str) -> None:
    """A 401 or 403 would make the client give up. Known tokens work without a quorum."""
    headers = {"Authorization": f"Bearer {served.token()}"}
    replicator = served.node.replicator
    replicator.fall_behind()
    replicator.go_read_only()
    status, _, body = send_raw(served, "GET", path, **headers)
    assert status == 503
    assert (
        "the token is not valid, but this node may be out of date: " in json.loads(body)["detail"]
    )
    replicator.go_normal()
    assert send_raw(served, "GET", "/v1/jobs", **headers)[0] == 200
    replicator.go_read_only()
    assert send_raw(served, "GET", "/v1/jobs?consistency=stale", **headers)[0] == 200


def test_wrong_token_gets_401_after_the_node_catches_up(served: ServedNode) -> None:
    served.token()
    served.node.replicator.fall_behind()
    headers = {"Authorization": f"Bearer heroctl_{'a' * 16}_{'b' * 43}"}
    assert send_raw(served, "GET", "/v1/jobs", **headers)[0] == 401


def hide_job_behind_the_node(served: ServedNode, *, is_revoked: bool) -> dict[str, str]:
    """Take a job from a token and then change it, unknown to the node. Return request headers."""
    node = served.node
    read_all = READ | {"name": "*"}
    token = served.token(read_all)
    for name in ("web", "worker", "writer"):
        node.jobs.put(name, {})
    before = copy_state(served)
    if is_revoked:
        [stored] = node.acl.tokens.list()
        node.acl.tokens.delete(stored.name)
    else:
        node.acl.put_policy("test", [read_all, READ | {"effect": "deny"}])
    node.jobs.put("web", {"image": "confidential"})
    node.replicator.fall_behind(before)
    return {"Authorization": f"Bearer {token}"}


@pytest.mark.parametrize("is_revoked", [False, True])
@pytest.mark.parametrize(
    ("path", "headers", "denied_status"),
    [
        ("/v1/jobs/web", {}, 403),
        ("/v1/jobs", {}, 200),
        ("/v1/jobs", {"X_Heroctl_Rows": "100"}, 200),
    ],
)
def test_read_shows_nothing_written_after_access_ended(
    served: ServedNode, path: str, headers: dict[str, str], denied_status: int, is_revoked: bool
) -> None:
    authorization = hide_job_behind_the_node(served, is_revoked=is_revoked)
    status, _, body = send_raw(served, "GET", path, **headers, **authorization)
    assert b"confidential" not in body
    assert status == (401 if is_revoked else denied_status)


@pytest.mark.parametrize("is_revoked", [False, True])
def test_bulk_read_shows_nothing_written_after_access_ended(
    served: ServedNode, is_revoked: bool
) -> None:
    headers = hide_job_behind_the_node(served, is_revoked=is_revoked)
    headers["Content_Type"] = "application/json"
    request = {"operations": [{"action": "get", "kind": "job", "name": "web"}]}
    status, _, body = send_raw(served, "POST", "/v1/read", json.dumps(request).encode(), **headers)
    assert b"confidential" not in body
    assert status == (401 if is_revoked else 200)


@pytest.mark.parametrize("is_revoked", [False, True])
def test_first_page_of_a_stream_shows_nothing_written_after_access_ended(
    served: ServedNode, monkeypatch: pytest.MonkeyPatch, is_revoked: bool
) -> None:
    monkeypatch.setattr(pages, "PAGE_ITEMS", 1)
    headers = hide_job_behind_the_node(served, is_revoked=is_revoked)
    with pytest.raises((IncompleteRead, ConnectionError)) as aborted:
        send_raw(served, "GET", "/v1/jobs", X_Heroctl_Rows="100", **headers)
    assert b"confidential" not in getattr(aborted.value, "partial", b"")


@pytest.mark.parametrize("is_revoked", [False, True])
def test_snapshot_is_not_sent_after_access_ended(served: ServedNode, is_revoked: bool) -> None:
    node = served.node
    everything = {"resource": "*", "name": "*", "actions": ["*"]}
    token = served.token(everything)
    headers = {"Authorization": f"Bearer {token}"}
    assert send_raw(served, "GET", "/v1/snapshot?unencrypted=1", **headers)[0] == 200
    before = copy_state(served)
    if is_revoked:
        [stored] = node.acl.tokens.list()
        node.acl.tokens.delete(stored.name)
    else:
        node.acl.put_policy("test", [everything, READ | {"effect": "deny"}])
    node.replicator.fall_behind(before)
    status, _, _ = send_raw(served, "GET", "/v1/snapshot?unencrypted=1", **headers)
    assert status == (401 if is_revoked else 403)
