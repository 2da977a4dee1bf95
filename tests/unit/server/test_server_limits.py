"""What one client may take: requests, connections, time. Everybody else is served meanwhile."""

from __future__ import annotations

import json
import socket
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import pytest
from test_server_api import WEB, raw

from heroctl_core.config.model import Limits
from heroctl_core.errors import Overloaded
from heroctl_core.server.http import connection, listeners
from heroctl_core.server.http.auth import RequestRateLimiter
from tests.harness.memory_node import ServedNode, serve
from tests.harness.polling import wait

LONG_S = 10.0


@pytest.fixture
def narrow(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[ServedNode]:
    """A node that waits for half a second, and lets each caller do little."""
    monkeypatch.setattr(connection, "_IDLE_TIMEOUT_S", 0.5)
    monkeypatch.setattr("heroctl_core.server.http.connection._BODY_TIMEOUT_S", 0.5)
    monkeypatch.setattr(listeners, "_UNREAD_TIMEOUT_MS", 500)
    limit = Limits(api_connections=16, api_requests_per_s=20, api_strangers_per_s=5)
    with serve(tmp_path, limit=limit) as node:
        yield node


def connect(served: ServedNode) -> socket.socket:
    """A connection on which nothing was said."""
    host, port = served.address.split(":")
    return socket.create_connection((host, int(port)), timeout=LONG_S)


def test_a_bucket_fills_again() -> None:
    """As many at once as in a second, then one by one; callers do not share."""
    rates = RequestRateLimiter(10)
    assert [rates.try_acquire("a", 0.0) for _ in range(11)] == [True] * 10 + [False]
    assert rates.try_acquire("b", 0.0)
    assert [rates.try_acquire("a", 0.15), rates.try_acquire("a", 0.15)] == [True, False]
    assert [rates.try_acquire("a", 99.0) for _ in range(11)] == [True] * 10 + [False]


def test_callers_beyond_the_bound_are_forgotten(monkeypatch: pytest.MonkeyPatch) -> None:
    """The one who was silent for longest: memory has an end."""
    monkeypatch.setattr("heroctl_core.server.http.auth._BUCKETS_MAX", 2)
    rates = RequestRateLimiter(1)
    assert [rates.try_acquire(caller, 0.0) for caller in "aabcb"] == [
        True,
        False,
        True,
        True,
        False,
    ]
    assert rates.try_acquire("a", 0.0)


def test_a_token_that_asks_too_often_waits(narrow: ServedNode) -> None:
    """429 with when to come back; the operator on the socket is served."""
    client = narrow.client(narrow.token())
    with pytest.raises(Overloaded, match="token test exceeded 20 requests per second"):
        for _ in range(100):
            client.get("/v1/jobs")
    local = narrow.client()
    assert all(local.get("/v1/jobs").revision for _ in range(100))


def test_other_limits_count_at_once(served: ServedNode) -> None:
    """As after a reload of server.yaml."""
    client = served.client(served.token())
    assert all(client.get("/v1/jobs").revision for _ in range(50))
    served.server.set_limits(Limits(api_requests_per_s=1))
    with pytest.raises(Overloaded, match="exceeded 1 requests per second"):
        for _ in range(50):
            client.get("/v1/jobs")


def test_guessing_tokens_is_slow(narrow: ServedNode) -> None:
    """What an address tries without a valid token counts together, and a valid one is let in."""
    token = narrow.token()
    tries = [raw(narrow, "GET", "/v1/jobs", Authorization=f"Bearer {n}") for n in range(30)]
    codes = [status for status, _, _ in tries]
    assert codes[:5] == [401] * 5 and 429 in codes
    assert next(h["Retry-After"] for status, h, _ in tries if status == 429) == "1"
    assert raw(narrow, "GET", "/v1/jobs", Authorization=f"Bearer {token}")[0] == 200


def test_connections_are_bounded(narrow: ServedNode) -> None:
    """One too many is told so; when others go there is room again."""
    held = [connect(narrow) for _ in range(16)]
    with connect(narrow) as late:
        assert late.recv(4096).startswith(b"HTTP/1.1 429 ")
    for client in held:
        client.close()
    wait(lambda: raw(narrow, "GET", "/livez")[0] == 200)


def ask(served: ServedNode, token: str | None, what: str, more: str = "") -> socket.socket:
    """A connection on which this was asked; it stays open."""
    connection = connect(served)
    head = f"{what} HTTP/1.1\r\nHost: x\r\nAuthorization: Bearer {token}\r\n{more}\r\n"
    connection.sendall(head.encode())
    assert connection.recv(65536).startswith((b"HTTP/1.1 200 ", b"HTTP/1.1 100 "))
    return connection


BODY_FOLLOWS = "Content-Type: application/json\r\nContent-Length: 9\r\nExpect: 100-continue\r\n"


def test_who_has_most_idle_connections_makes_room(served: ServedNode) -> None:
    """The one that was idle for longest goes, so nobody can hold them all; other callers lose
    nothing, nor does who watches or sends a body."""
    greedy = served.token()
    modest = served.node.acl.put_token("modest", ["test"]).text
    served.server.set_limits(Limits(api_connections=16))
    kept = [
        ask(served, modest, "GET /v1/jobs"),
        ask(served, greedy, "GET /v1/watch"),
        ask(served, greedy, "PUT /v1/jobs/a", BODY_FOLLOWS),
    ]
    oldest, *rest = [ask(served, greedy, "GET /v1/jobs") for _ in range(13)]
    assert raw(served, "GET", "/livez")[0] == 200
    assert oldest.recv(1) == b""
    for client in (*kept, *rest):
        client.setblocking(False)
        with suppress(BlockingIOError):
            assert client.recv(1)


def test_bodies_that_do_not_come_hold_no_connection_against_others(served: ServedNode) -> None:
    """Who has nothing idle loses one of those."""
    token = served.token()
    served.server.set_limits(Limits(api_connections=16))
    oldest, *_ = [ask(served, token, "PUT /v1/jobs/a", BODY_FOLLOWS) for _ in range(16)]
    assert raw(served, "GET", "/livez")[0] == 200
    assert oldest.recv(1) == b""


def test_watchers_make_no_room(served: ServedNode) -> None:
    """They would only come back; how many one token has is bounded."""
    token = served.token()
    served.server.set_limits(Limits(api_connections=16))
    watching = [ask(served, token, "GET /v1/watch") for _ in range(16)]
    assert raw(served, "GET", "/livez")[0] == 429
    watching[0].close()
    wait(lambda: raw(served, "GET", "/livez")[0] == 200)


def test_a_request_that_comes_slowly_is_given_up(narrow: ServedNode) -> None:
    """Its head: the connection ends. Its body: 408."""
    with connect(narrow) as slow:
        slow.sendall(b"GET /v1/jobs HTTP/1.1\r\nHost: x\r\nX: ")
        assert slow.recv(4096) == b""
    head = f"PUT /v1/jobs/a HTTP/1.1\r\nHost: x\r\nAuthorization: Bearer {narrow.token()}\r\n"
    with connect(narrow) as slow:
        slow.sendall(
            f"{head}Content-Type: application/json\r\nContent-Length: 9\r\n\r\n{{".encode()
        )
        assert slow.recv(4096).startswith(b"HTTP/1.1 408 ")


def test_a_client_that_never_reads_is_hung_up_on(narrow: ServedNode) -> None:
    """By the kernel, after a while; what it was to get is not kept."""
    for number in range(100):
        narrow.node.jobs.put(f"job-{number}", {"filling": "x" * 190_000})
    with connect(narrow) as deaf:
        head = f"GET /v1/jobs HTTP/1.1\r\nHost: x\r\nAuthorization: Bearer {narrow.token()}\r\n\r\n"
        deaf.sendall(head.encode())
        open_ = narrow.server._connections
        assert open_ is not None
        wait(lambda: open_.open)
        wait(lambda: not open_.open)


def test_a_long_request_line_is_a_problem_document(served: ServedNode) -> None:
    """As every other refusal."""
    status, headers, body = raw(served, "GET", "/v1/jobs?prefix=" + "x" * 9000)
    assert (status, headers["Content-Type"]) == (400, "application/problem+json")
    assert "longer than 8190 bytes" in json.loads(body)["detail"]


def test_a_request_is_one_line_in_the_log(
    served: ServedNode, caplog: pytest.LogCaptureFixture
) -> None:
    """With its id, which comes back, who called, and the route; not with names or values."""
    token = served.token()
    headers = {"Authorization": f"Bearer {token}", "Content-Type": "application/json"}
    with caplog.at_level("INFO", "heroctl.api"):
        body = json.dumps(WEB).encode()
        _, told, _ = raw(served, "PUT", "/v1/jobs/hunter2", body, X_Request_Id="abc-1", **headers)
        _, made, _ = raw(served, "GET", "/v1/jobs?prefix=hunter2", X_Request_Id="a b", **headers)
        raw(served, "GET", "/livez")
    put, get = (vars(record) for record in caplog.records if record.name == "heroctl.api")
    assert told["X-Request-Id"] == put["request_id"] == "abc-1"
    assert made["X-Request-Id"] == get["request_id"] != "a b"
    assert (put["caller"], put["method"], put["status"]) == ("test", "PUT", 200)
    assert put["route"] == "/v1/jobs/{name}" and put["duration_ms"] > 0
    assert "hunter2" not in repr([put, get])
