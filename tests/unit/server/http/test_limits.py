"""Per-client limits on request rate, connections and time, and the request log."""

from __future__ import annotations

import json
import socket
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import pytest

from heroctl_core.config.model import Limits
from heroctl_core.errors import Overloaded
from heroctl_core.server.http import connection, listeners
from heroctl_core.server.http.auth import RequestRateLimiter
from tests.harness.in_memory.memory_node import ServedNode, serve
from tests.harness.polling import wait
from tests.harness.raw_http import connect, send_raw
from tests.harness.samples.documents import WEB


@pytest.fixture
def limited(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[ServedNode]:
    """Serve a node with half-second timeouts and low limits."""
    monkeypatch.setattr(connection, "_IDLE_TIMEOUT_S", 0.5)
    monkeypatch.setattr("heroctl_core.server.http.connection._BODY_TIMEOUT_S", 0.5)
    monkeypatch.setattr(listeners, "_UNREAD_TIMEOUT_MS", 500)
    limit = Limits(api_connections=16, api_requests_per_s=20, api_strangers_per_s=5)
    with serve(tmp_path, limit=limit) as node:
        yield node


def test_rate_limiter_allows_a_burst_and_refills_per_caller() -> None:
    rates = RequestRateLimiter(10)
    assert [rates.try_acquire("a", 0.0) for _ in range(11)] == [True] * 10 + [False]
    assert rates.try_acquire("b", 0.0)
    assert [rates.try_acquire("a", 0.15), rates.try_acquire("a", 0.15)] == [True, False]
    assert [rates.try_acquire("a", 99.0) for _ in range(11)] == [True] * 10 + [False]


def test_rate_limiter_evicts_the_least_recent_caller(monkeypatch: pytest.MonkeyPatch) -> None:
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


def test_rate_limit_applies_to_tokens_but_not_the_unix_socket(limited: ServedNode) -> None:
    client = limited.client(limited.token())
    with pytest.raises(Overloaded, match="token test exceeded 20 requests per second"):
        for _ in range(100):
            client.get("/v1/jobs")
    local = limited.client()
    assert all(local.get("/v1/jobs").revision for _ in range(100))


def test_new_limits_apply_immediately(served: ServedNode) -> None:
    client = served.client(served.token())
    assert all(client.get("/v1/jobs").revision for _ in range(50))
    served.server.set_limits(Limits(api_requests_per_s=1))
    with pytest.raises(Overloaded, match="exceeded 1 requests per second"):
        for _ in range(50):
            client.get("/v1/jobs")


def test_invalid_tokens_are_rate_limited_per_address(limited: ServedNode) -> None:
    token = limited.token()
    tries = [send_raw(limited, "GET", "/v1/jobs", Authorization=f"Bearer {n}") for n in range(30)]
    codes = [status for status, _, _ in tries]
    assert codes[:5] == [401] * 5 and 429 in codes
    assert next(h["Retry-After"] for status, h, _ in tries if status == 429) == "1"
    assert send_raw(limited, "GET", "/v1/jobs", Authorization=f"Bearer {token}")[0] == 200


def test_connection_over_the_limit_gets_429(limited: ServedNode) -> None:
    held = [connect(limited) for _ in range(16)]
    with connect(limited) as late:
        assert late.recv(4096).startswith(b"HTTP/1.1 429 ")
    for client in held:
        client.close()
    wait(lambda: send_raw(limited, "GET", "/livez")[0] == 200)


def open_request(served: ServedNode, token: str | None, what: str, more: str = "") -> socket.socket:
    """Send a request and return its connection, which stays open."""
    connection = connect(served)
    head = f"{what} HTTP/1.1\r\nHost: x\r\nAuthorization: Bearer {token}\r\n{more}\r\n"
    connection.sendall(head.encode())
    assert connection.recv(65536).startswith((b"HTTP/1.1 200 ", b"HTTP/1.1 100 "))
    return connection


BODY_FOLLOWS = "Content-Type: application/json\r\nContent-Length: 9\r\nExpect: 100-continue\r\n"


def test_oldest_idle_connection_of_the_greediest_caller_is_evicted(served: ServedNode) -> None:
    """Other callers, watches and uploads keep their connections."""
    greedy = served.token()
    modest = served.node.acl.put_token("modest", ["test"]).text
    served.server.set_limits(Limits(api_connections=16))
    kept = [
        open_request(served, modest, "GET /v1/jobs"),
        open_request(served, greedy, "GET /v1/watch"),
        open_request(served, greedy, "PUT /v1/jobs/a", BODY_FOLLOWS),
    ]
    oldest, *rest = [open_request(served, greedy, "GET /v1/jobs") for _ in range(13)]
    assert send_raw(served, "GET", "/livez")[0] == 200
    assert oldest.recv(1) == b""
    for client in (*kept, *rest):
        client.setblocking(False)
        with suppress(BlockingIOError):
            assert client.recv(1)


def test_stalled_upload_is_evicted_if_no_connection_is_idle(served: ServedNode) -> None:
    token = served.token()
    served.server.set_limits(Limits(api_connections=16))
    oldest, *_ = [open_request(served, token, "PUT /v1/jobs/a", BODY_FOLLOWS) for _ in range(16)]
    assert send_raw(served, "GET", "/livez")[0] == 200
    assert oldest.recv(1) == b""


def test_watch_connections_are_not_evicted(served: ServedNode) -> None:
    """They would only reconnect, and a token cannot use the last connections for watches."""
    token = served.token()
    served.server.set_limits(Limits(api_connections=16))
    watching = [open_request(served, token, "GET /v1/watch") for _ in range(15)]
    assert send_raw(served, "GET", "/v1/watch", Authorization=f"Bearer {token}")[0] == 429
    assert send_raw(served, "GET", "/livez")[0] == 200
    served.server.set_limits(Limits(api_connections=15))
    wait(lambda: send_raw(served, "GET", "/livez")[0] == 429)
    watching[0].close()
    wait(lambda: send_raw(served, "GET", "/livez")[0] == 200)


@pytest.mark.slow
def test_slow_headers_and_slow_bodies_time_out(limited: ServedNode) -> None:
    with connect(limited) as slow:
        slow.sendall(b"GET /v1/jobs HTTP/1.1\r\nHost: x\r\nX: ")
        assert slow.recv(4096) == b""
    head = f"PUT /v1/jobs/a HTTP/1.1\r\nHost: x\r\nAuthorization: Bearer {limited.token()}\r\n"
    with connect(limited) as slow:
        slow.sendall(
            f"{head}Content-Type: application/json\r\nContent-Length: 9\r\n\r\n{{".encode()
        )
        assert slow.recv(4096).startswith(b"HTTP/1.1 408 ")


@pytest.mark.slow
def test_client_that_never_reads_is_disconnected(limited: ServedNode) -> None:
    for number in range(100):
        limited.node.jobs.put(f"job-{number}", {"filling": "x" * 190_000})
    with connect(limited) as non_reader:
        head = (
            f"GET /v1/jobs HTTP/1.1\r\nHost: x\r\nAuthorization: Bearer {limited.token()}\r\n\r\n"
        )
        non_reader.sendall(head.encode())
        open_ = limited.server._connections
        assert open_ is not None
        wait(lambda: open_.open)
        wait(lambda: not open_.open)


def test_overlong_request_line_gets_a_problem_document(served: ServedNode) -> None:
    status, headers, body = send_raw(served, "GET", "/v1/jobs?prefix=" + "x" * 9000)
    assert (status, headers["Content-Type"]) == (400, "application/problem+json")
    assert "longer than 8190 bytes" in json.loads(body)["detail"]


def test_request_is_logged_once_without_names_or_values(
    served: ServedNode, caplog: pytest.LogCaptureFixture
) -> None:
    token = served.token()
    headers = {"Authorization": f"Bearer {token}", "Content-Type": "application/json"}
    with caplog.at_level("DEBUG", "heroctl.api"):
        body = json.dumps(WEB).encode()
        _, given_id_headers, _ = send_raw(
            served, "PUT", "/v1/jobs/hunter2", body, X_Request_Id="abc-1", **headers
        )
        _, new_id_headers, _ = send_raw(
            served, "GET", "/v1/jobs?prefix=hunter2", X_Request_Id="a b", **headers
        )
        send_raw(served, "GET", "/livez")
        send_raw(served, "GET", "/v1/jobs/missing", **headers)
        send_raw(served, "GET", "/livez")  # A request is logged after its response has been sent.
    records = [vars(record) for record in caplog.records if record.name == "heroctl.api"]
    put, get, _, missing = records[:4]
    assert [record["levelname"] for record in (put, get, missing)] == ["DEBUG", "DEBUG", "INFO"]
    assert given_id_headers["X-Request-Id"] == put["request_id"] == "abc-1"
    assert new_id_headers["X-Request-Id"] == get["request_id"] != "a b"
    assert (put["caller"], put["method"], put["status"]) == ("test", "PUT", 200)
    assert put["route"] == "/v1/jobs/{name}" and put["duration_ms"] > 0
    assert missing["message"] == "answered GET /v1/jobs/{name} with 404"
    assert "hunter2" not in repr([put, get])
