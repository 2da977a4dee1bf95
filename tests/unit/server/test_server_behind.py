"""A node that has not applied yet what the others have: it never says no with certainty."""

from __future__ import annotations

import json

import pytest
from test_server_api import raw

from heroctl_core.state.machine import StateMachine
from tests.harness.memory_node import ServedNode

READ = {"resource": "job", "name": "web", "actions": ["read"]}
WEB = {"spec": {"image": "web:1"}}


def write(served: ServedNode, method: str, path: str, body: object, token: str) -> int:
    """The status of one try."""
    told = {"Authorization": f"Bearer {token}", "Content_Type": "application/json"}
    return raw(served, method, path, json.dumps(body).encode(), **told)[0]


def state_of(served: ServedNode) -> StateMachine:
    """A machine with the rows that the node has now."""
    now, copy = served.node.replicator.machine, StateMachine()
    view = now.view()
    copy.load(view.rows(), revision=view.revision, epoch=view.epoch, time_ms=view.time_ms)
    return copy


def test_a_good_token_opens_a_node_that_has_just_started(served: ServedNode) -> None:
    """Its rows are not there yet: the node looks again when they are, also for a write."""
    token = served.token()
    served.node.replicator.fall_behind()
    assert raw(served, "GET", "/v1/jobs", Authorization=f"Bearer {token}")[0] == 200
    served.node.replicator.fall_behind()
    assert write(served, "PUT", "/v1/jobs/web", WEB, token) == 200
    assert served.node.jobs.get("web").spec == WEB["spec"]


def test_rights_that_were_just_given_count_on_every_node(served: ServedNode) -> None:
    """Also when the node knows the token, but not yet the policy as it is now."""
    token = served.token(READ)
    before = state_of(served)
    served.node.acl.put_policy("test", [READ | {"actions": ["read", "write"]}])
    served.node.replicator.fall_behind(before)
    assert write(served, "PUT", "/v1/jobs/web", WEB, token) == 200
    served.node.replicator.fall_behind(before)
    put = {"action": "put", "kind": "job", "name": "web", **WEB}
    assert write(served, "POST", "/v1/transaction", {"operations": [put]}, token) == 200
    assert write(served, "DELETE", "/v1/jobs/web", None, token) == 403


def test_the_policy_of_callers_without_a_token_counts_on_every_node(served: ServedNode) -> None:
    """As for a token."""
    served.node.acl.put_policy("anonymous", [READ | {"name": "*"}])
    served.node.replicator.fall_behind()
    assert raw(served, "GET", "/v1/jobs")[0] == 200


@pytest.mark.parametrize("path", ["/v1/jobs/web", "/v1/watch", "/v1/snapshot"])
def test_a_node_that_cannot_ask_says_try_again(served: ServedNode, path: str) -> None:
    """503 with both reasons, not 401 or 403: nobody gives up for good. What the node knows opens
    it without a quorum."""
    told = {"Authorization": f"Bearer {served.token()}"}
    replicator = served.node.replicator
    replicator.fall_behind()
    replicator.go_read_only()
    status, _, body = raw(served, "GET", path, **told)
    assert status == 503
    assert (
        "the token is not valid, but this node may be out of date: " in json.loads(body)["detail"]
    )
    replicator.go_normal()
    assert raw(served, "GET", "/v1/jobs", **told)[0] == 200
    replicator.go_read_only()
    assert raw(served, "GET", "/v1/jobs?consistency=stale", **told)[0] == 200


def test_a_wrong_token_is_denied_by_a_node_that_knows(served: ServedNode) -> None:
    """401 once the rows are the cluster's."""
    served.token()
    served.node.replicator.fall_behind()
    told = {"Authorization": f"Bearer heroctl_{'a' * 16}_{'b' * 43}"}
    assert raw(served, "GET", "/v1/jobs", **told)[0] == 401
