"""`/v1/locks`: locks for holders that are not cluster nodes."""

from __future__ import annotations

from typing import Any

import pytest

from heroctl_core import Client
from heroctl_core.errors import CommandRejected, HeroctlError
from tests.harness.in_memory.memory_node import ServedNode

LEASE = "0a" * 16
OTHER = "0b" * 16
WAITER: dict[str, Any] = {"waiter": OTHER, "lock": "a", "holder": "web-2", "waited_ms": 5}
END: dict[str, Any] = {"due_ms": 5, "attempt": 1, "fence": 3, "state": "done"}
TAKE: dict[str, Any] = {"lease": LEASE, "holder": "web-1", "ttl_s": 15, "note": "of May"}


@pytest.fixture
def client(served: ServedNode) -> Client:
    return served.client()


def test_lock_is_acquired_renewed_and_released(client: Client) -> None:
    """A waiter learns when it may try, and the lease id is never listed."""
    fence = client.request("PUT", "/v1/locks/a%2Fb", body=TAKE).body["revision"]
    [listed] = client.get("/v1/locks").body["items"]
    assert (listed["holder"], listed["note"], listed["meta"]["revision"]) == (
        "web-1",
        "of May",
        fence,
    )
    assert LEASE not in str(listed) and client.get("/v1/locks/a%2Fb").body == listed
    waiter = {"waiter": OTHER, "lock": "a/b", "holder": "web-2", "waited_ms": 5}
    body = {"leases": {LEASE: "a/b", OTHER: "a/b"}, "waiting": [waiter]}
    assert client.request("POST", "/v1/lock-renewals", body=body).body == {
        "alive": [LEASE],
        "may_try": [],
    }
    client.request("DELETE", f"/v1/lock-leases/a%2Fb?lease={LEASE}")
    renewal = client.request("POST", "/v1/lock-renewals", body=body).body
    assert renewal == {"alive": [], "may_try": [OTHER]}


def test_transaction_can_require_a_fencing_token(client: Client) -> None:
    fence = client.request("PUT", "/v1/locks/a", body=TAKE).body["revision"]
    job = {"action": "put", "kind": "job", "name": "web", "spec": {}}
    held = {"action": "expect", "kind": "lock", "name": "a", "expect": fence}
    client.request("POST", "/v1/transaction", body={"operations": [job, held]})
    client.request("DELETE", "/v1/locks/a?now=1")
    with pytest.raises(CommandRejected, match="operation 2: lock a does not exist"):
        client.request("POST", "/v1/transaction", body={"operations": [job, held]})
    for action in ("put", "delete"):
        with pytest.raises(CommandRejected, match="a lock supports only the action expect"):
            client.request(
                "POST", "/v1/transaction", body={"operations": [{**held, "action": action}]}
            )


@pytest.mark.parametrize(
    ("method", "path", "body", "message"),
    [
        ("PUT", "locks/a", {**TAKE, "lease": "x"}, "lease: 'x' is not 32 hex digits"),
        ("PUT", "locks/a", {**TAKE, "ttl_s": "15"}, "ttl_s is text, not a number"),
        ("PUT", "locks/a", {**TAKE, "ttl_s": 1}, "ttl_s is 1; allowed: 5 to 120"),
        ("PUT", "locks/a", {**TAKE, "holder": 5}, "holder is a number, not text"),
        ("PUT", "locks/a", {**TAKE, "hodler": "x"}, "unknown field hodler"),
        ("POST", "lock-renewals", {"leases": [LEASE]}, "leases is a list, not a map"),
        ("POST", "lock-renewals", {"leases": {"x": "a"}}, "leases: 'x' is not 32 hex digits"),
        ("POST", "lock-renewals", {"waiting": 5}, "waiting is a number, not a list"),
        ("POST", "lock-renewals", {"waiting": [{"lock": "a"}]}, "needs a valid waiter, lock"),
        # Accepting these would crash a follower's engine on a value that it cannot send, or break
        # the task list.
        ("POST", "lock-renewals", {"waiting": [{**WAITER, "waited_ms": 1 << 70}]}, "64-bit"),
        ("POST", "lock-renewals", {"waiting": [{**WAITER, "waited_ms": 1 << 60}]}, "waiting entry"),
        ("POST", "lock-renewals", {"waiting": [{**WAITER, "waited_ms": True}]}, "is a boolean"),
        ("POST", "lock-renewals", {"waiting": [{**WAITER, "lock": "a//b"}]}, "lock name 'a//b'"),
        ("POST", "lock-renewals", {"waiting": [{**WAITER, "holder": "x" * 999}]}, "is too long"),
        (
            "POST",
            "task-end/a",
            {**END, "due_ms": 1 << 60},
            "due_ms, attempt and fence must be those",
        ),
        ("POST", "task-end/a", {**END, "attempt": 1 << 70}, "attempt is outside the range"),
        ("DELETE", "lock-leases/a", None, "lease: 'None' is not 32 hex digits"),
        ("DELETE", "locks/a", None, "lock a does not exist"),
    ],
)
def test_invalid_lock_or_task_request_is_rejected(
    client: Client, method: str, path: str, body: Any, message: str
) -> None:
    with pytest.raises(HeroctlError, match=message):
        client.request(method, f"/v1/{path}", body=body)
