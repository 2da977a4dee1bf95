"""Tests for client failover between several nodes."""

from __future__ import annotations

import socket
from collections.abc import Callable, Iterator

import pytest

from heroctl_cli.cluster.connection import connect_to_first_reachable
from heroctl_core.errors import (
    CommandRejected,
    HeroctlError,
    OutcomeUnknown,
    Overloaded,
    ReadOnly,
    Unreachable,
)
from heroctl_core.limits import CLI_OVERLOAD_RETRIES
from tests.harness.servers.scripted_node import OK, ScriptedNode, build_problem_response

READ_ONLY = build_problem_response(503, reason="read_only")
NO_LEADER = build_problem_response(503, reason="no_leader")


@pytest.fixture
def frozen(monkeypatch: pytest.MonkeyPatch) -> Iterator[str]:
    """Provide the address of a frozen node, whose kernel still accepts connections."""
    monkeypatch.setattr("heroctl_core.client.retry.FIRST_BYTE_TIMEOUT_S", 0.1)
    monkeypatch.setattr("heroctl_core.client.retry.RetryState.connect_timeout_s", lambda *_: 30)
    monkeypatch.setattr("heroctl_core.client.retry.RetryState.late_response_wait_s", lambda *_: 0)
    with socket.create_server(("127.0.0.1", 0)) as listener:
        yield f"127.0.0.1:{listener.getsockname()[1]}"


@pytest.fixture
def node() -> Iterator[Callable[..., ScriptedNode]]:
    """Return a factory of scripted nodes."""
    made: list[ScriptedNode] = []

    def make(*scripts: bytes | None) -> ScriptedNode:
        made.append(ScriptedNode(*scripts))
        return made[-1]

    yield make
    for each in made:
        each.close()


def test_client_fails_over_from_a_frozen_node(
    frozen: str, node: Callable[..., ScriptedNode]
) -> None:
    server = node(OK, OK)
    with connect_to_first_reachable([frozen, server.address]) as client:
        assert client.request("PUT", "/v1/jobs/web", body={}, request_id="ab" * 16).body == {
            "revision": 1
        }
        assert client.address == server.address
    assert b"Idempotency-Key: " + b"ab" * 16 in server.requests[0]
    with connect_to_first_reachable([frozen, server.address]) as client:
        assert client.get("/v1/jobs").body == {"revision": 1}


@pytest.mark.parametrize("answer", [READ_ONLY, NO_LEADER])
def test_client_fails_over_from_a_node_without_quorum(
    answer: bytes, node: Callable[..., ScriptedNode]
) -> None:
    """That node did nothing, so even a non-retryable write may be sent to the next."""
    for method in ("POST", "PUT"):  # A PUT creates a token, so it is not safe to repeat.
        first = node(answer)
        second = node(OK)
        with connect_to_first_reachable([first.address, second.address]) as client:
            assert client.request(method, "/v1/acl/tokens/ci").body == {"revision": 1}


def test_possibly_applied_write_fails_over_only_with_a_request_id(
    frozen: str, node: Callable[..., ScriptedNode]
) -> None:
    second = node(READ_ONLY)
    with (
        connect_to_first_reachable([frozen, second.address], timeout_s=0.1) as client,
        pytest.raises(OutcomeUnknown),
    ):
        client.request("PUT", "/v1/acl/tokens/ci")
    assert second.requests == []
    with connect_to_first_reachable([frozen, second.address]) as client:
        with pytest.raises(OutcomeUnknown, match=f"{frozen} did not respond.*request id"):
            client.request("PUT", "/v1/jobs/web", body={})
        assert len(second.requests) == 1
        assert client.address == second.address


def test_write_does_not_fail_over_from_tcp_to_a_socket(frozen: str) -> None:
    """Request ids are scoped to the caller, so the write could be applied twice."""
    with connect_to_first_reachable([frozen, "unix:/none"]) as client:
        with pytest.raises(OutcomeUnknown, match="did not respond") as caught:
            client.request("PUT", "/v1/jobs/web", body={})
        assert "unix:" not in str(caught.value)  # It was not tried.


@pytest.mark.parametrize(
    ("answer", "error"),
    [
        (build_problem_response(409, reason="conflict"), CommandRejected),
        (build_problem_response(429, reason="overloaded"), Overloaded),
    ],
)
def test_rejection_and_overload_do_not_cause_failover(
    answer: bytes, error: type[HeroctlError], node: Callable[..., ScriptedNode]
) -> None:
    first = node(*[answer] * (CLI_OVERLOAD_RETRIES + 1))
    second = node(OK)
    with (
        connect_to_first_reachable([first.address, second.address]) as client,
        pytest.raises(error),
    ):
        client.get("/v1/jobs/web")
    assert second.requests == []


def test_error_is_the_most_informative_one_when_all_fail(
    frozen: str, node: Callable[..., ScriptedNode]
) -> None:
    second = node(READ_ONLY, OK)
    with connect_to_first_reachable([frozen, second.address]) as client:
        with pytest.raises(ReadOnly):
            client.get("/v1/jobs")
        assert client.get("/v1/jobs", {"consistency": "stale"}).body == {"revision": 1}
    with (
        connect_to_first_reachable([frozen, second.address]) as client,
        pytest.raises(Unreachable, match=f"{frozen} did not respond.*{second.address}"),
    ):
        client.get("/v1/jobs")


def test_stream_starts_at_a_ready_node(frozen: str, node: Callable[..., ScriptedNode]) -> None:
    event = b'event: put\nid: 1.1\ndata: {"name": "web"}\n\n'
    second = node(OK, b"HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\n\r\n" + event)
    with connect_to_first_reachable([frozen, second.address]) as client:
        assert next(client.stream_events("/v1/watch")).cursor == "1.1"
    assert b"GET /readyz " in second.requests[0]
