"""A node that is behind catches up before it accepts a token for a write."""

from __future__ import annotations

import json
import pickle
import re
import socket
from collections.abc import Callable
from typing import Any

import pytest

from heroctl_core import Actor, Denied
from heroctl_core.raft.health.freshness import AGE_TOLERANCE_S
from heroctl_core.server.route import Route
from heroctl_core.server.routes import ROUTES
from heroctl_core.services.access_control import revocation
from tests.harness.in_memory.lagging_node import READ, WEB, copy_state, send_write
from tests.harness.in_memory.memory_node import MemoryNode, ServedNode
from tests.harness.raw_http import send_raw

LEASE = "ab" * 16
EXEMPT: dict[str, Any] = {
    "renew_locks": {"leases": {LEASE: "web"}},
    "renew_lock_hold": {"holder": "me"},
    "await_lock_turn": {"session": "ab" * 8, "lock": "web"},
    "test_alerts": {},
    "verify_backup": {},
    "examine_backups": {},
    "start_restore_test": {},
    "force_bootstrap": {},
    "join_cluster": {},
    "resume_cluster": {},
    "yield_generation": {},
}
REVOCATIONS: dict[str, Callable[[MemoryNode], object]] = {
    "deleted": lambda node: node.acl.tokens.delete("test"),
    "replaced": lambda node: node.acl.tokens.replace("test"),
    "expired": lambda node: node.acl.tokens.put("test", ["test"], expires_ms=1),
    "narrowed": lambda node: node.acl.put_policy("test", [READ]),
    "detached": lambda node: node.acl.tokens.put("test", []),
}
EMBEDDED_CALLS: dict[str, Callable[[MemoryNode, Actor], object]] = {
    "put": lambda node, actor: node.jobs.put("web", {}, actor=actor),
    "submit": lambda node, actor: node.submit(node.jobs.put_command("web", {}), actor),
    "hold": lambda node, actor: node.locks.hold("web", holder="me", actor=actor),
    "heartbeat": lambda node, actor: node.nodes.heartbeat("web", actor=actor),
    "remove": lambda node, actor: node.members.remove("memory", actor=actor),
    "transfer": lambda node, actor: node.members.transfer_leader("memory", actor=actor),
    "sync_time": lambda node, actor: node.members.sync_time(actor=actor),
    "delete backup": lambda node, actor: node._stored.delete("web", actor=actor),
    "get": lambda node, actor: node.secrets.get("web", actor=actor),
    "list": lambda node, actor: node.settings.list(actor=actor),
}


def revoke_behind_the_node(served: ServedNode, how: str = "deleted") -> str:
    """Return a token whose revocation the node has been missing for two seconds."""
    served.node.acl.bootstrap()
    token = served.token()
    before = copy_state(served)
    REVOCATIONS[how](served.node)
    served.node.replicator.fall_behind(before, lag_s=2)
    return token


def send(served: ServedNode, route: Route, body: object, token: str) -> int:
    return send_write(served, route.method, re.sub("{.*}", "web", route.path), body, token)


def test_accepted_age_and_its_tolerance_add_up_to_the_promised_limit() -> None:
    assert revocation._AGE_MAX_S + AGE_TOLERANCE_S <= 2


def test_only_the_listed_routes_skip_catching_up() -> None:
    skipping = {r.id for r in ROUTES if r.method != "GET" and not r.needs_recent_permissions}
    assert skipping == {*EXEMPT, "read", "read_values", "check", "drill"}


def test_every_other_route_refuses_a_revoked_token(served: ServedNode) -> None:
    token = revoke_behind_the_node(served)
    replicator = served.node.replicator
    before = replicator.machine
    for route in ROUTES:
        if route.needs_recent_permissions:
            assert send(served, route, {}, token) == 401, route.id
            replicator.fall_behind(before, lag_s=2)


def test_exempt_routes_and_the_operator_do_not_wait(
    served: ServedNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    token = served.token()
    lock = {"lease": LEASE, "holder": "me", "ttl_s": 60}
    assert send_write(served, "PUT", "/v1/locks/web", lock, token) == 200
    checks: list[None] = []
    guard = served.node.acl._revocations
    monkeypatch.setattr(guard, "is_state_recent", lambda: checks.append(None))
    statuses = {r.id: send(served, r, EXEMPT[r.id], token) for r in ROUTES if r.id in EXEMPT}
    assert statuses["renew_locks"] == statuses["await_lock_turn"] == statuses["test_alerts"] == 200
    served.client().jobs.put("web", {})
    assert not checks


@pytest.mark.parametrize("how", REVOCATIONS)
@pytest.mark.parametrize("path", ["single", "batch", "embedded"])
def test_each_kind_of_revocation_stops_a_write(served: ServedNode, how: str, path: str) -> None:
    token = revoke_behind_the_node(served, how)
    if path == "single":
        assert send_write(served, "PUT", "/v1/jobs/web", WEB, token) in (401, 403)
    elif path == "batch":
        batch = {"writes": [{"method": "PUT", "path": "/v1/jobs/web", "body": WEB}]}
        assert send_write(served, "POST", "/v1/batch", batch, token) in (200, 401)
    else:
        actor = served.node.acl.authenticate(token)
        with pytest.raises(Denied):
            served.node.jobs.put("web", {}, actor=actor)
    assert served.node.jobs.list() == []


def test_valid_token_writes_after_the_node_has_caught_up(served: ServedNode) -> None:
    token = served.token()
    served.node.replicator.fall_behind(copy_state(served), lag_s=2)
    assert send_write(served, "PUT", "/v1/jobs/web", WEB, token) == 200


@pytest.mark.parametrize("request_line", ["PUT /v1/jobs/web", "POST /v1/snapshot"])
def test_node_that_falls_behind_during_the_body_catches_up(
    served: ServedNode, request_line: str
) -> None:
    host, port = served.address.split(":")
    head = (
        f"{request_line} HTTP/1.1\r\nHost: x\r\nAuthorization: Bearer {served.token()}\r\n"
        "Content-Type: application/json\r\nExpect: 100-continue\r\nContent-Length: 11\r\n\r\n"
    )
    with socket.create_connection((host, int(port)), timeout=30) as connection:
        connection.sendall(head.encode())
        assert connection.recv(65536).startswith(b"HTTP/1.1 100 ")
        before = copy_state(served)
        served.node.acl.delete_token("test")
        served.node.replicator.fall_behind(before, lag_s=2)
        connection.sendall(b'{"spec":{}}')
        assert connection.recv(65536).startswith(b"HTTP/1.1 401 ")


def test_values_are_not_sent_after_the_read_has_brought_a_revocation(served: ServedNode) -> None:
    token = revoke_behind_the_node(served)
    selection = {"secrets": ["db"]}
    assert send_write(served, "POST", "/v1/values?consistency=stale", selection, token) == 200
    assert send_write(served, "POST", "/v1/values", selection, token) == 401


def test_deleted_anonymous_policy_stops_writes(served: ServedNode) -> None:
    node = served.node
    node.acl.put_policy("anonymous", [READ | {"actions": ["write"]}])
    actor = node.acl.anonymous()
    before = copy_state(served)
    node.acl.delete_policy("anonymous")
    node.replicator.fall_behind(before, lag_s=2)
    body = json.dumps(WEB).encode()
    assert send_raw(served, "PUT", "/v1/jobs/web", body, Content_Type="application/json")[0] == 401
    with pytest.raises(Denied):
        node.jobs.put("web", {}, actor=actor)


@pytest.mark.parametrize("call", EMBEDDED_CALLS)
def test_embedded_call_refuses_a_revoked_token(served: ServedNode, call: str) -> None:
    actor = served.node.acl.authenticate(revoke_behind_the_node(served))
    assert served.node.jobs.list(consistency="stale", actor=actor) == []
    with pytest.raises(Denied, match="the token is not valid") as denied:
        EMBEDDED_CALLS[call](served.node, actor)
    assert "HEROCTL_TOKEN" in denied.value.hint


def test_stored_actor_ends_with_its_token(served: ServedNode) -> None:
    node = served.node
    actor = pickle.loads(pickle.dumps(node.acl.authenticate(served.token())))
    node.jobs.put("web", {}, actor=actor)
    node.acl.tokens.replace("test")
    with pytest.raises(Denied):
        node.jobs.delete("web", actor=actor)
