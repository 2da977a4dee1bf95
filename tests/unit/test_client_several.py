"""A client by the addresses of several nodes: it goes on where the first one does not help."""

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
from tests.harness.scripted_node import OK, ScriptedNode, build_problem_response

READ_ONLY = build_problem_response(503, reason="read_only")
NO_LEADER = build_problem_response(503, reason="no_leader")


@pytest.fixture
def frozen(monkeypatch: pytest.MonkeyPatch) -> Iterator[str]:
    """The address of a node that stands still: the kernel takes connections for it."""
    monkeypatch.setattr("heroctl_core.client.retry.FIRST_BYTE_TIMEOUT_S", 0.1)
    with socket.create_server(("127.0.0.1", 0)) as listener:
        yield f"127.0.0.1:{listener.getsockname()[1]}"


@pytest.fixture
def node() -> Iterator[Callable[..., ScriptedNode]]:
    """Makes scripted nodes."""
    made: list[ScriptedNode] = []

    def make(*scripts: bytes | None) -> ScriptedNode:
        made.append(ScriptedNode(*scripts))
        return made[-1]

    yield make
    for each in made:
        each.close()


def test_a_frozen_node_is_left(frozen: str, node: Callable[..., ScriptedNode]) -> None:
    """For reads and for writes, which keep their request id; the next call begins where the last
    one was answered."""
    there = node(OK, OK)
    with connect_to_first_reachable([frozen, there.address]) as client:
        assert client.request("PUT", "/v1/jobs/web", body={}, request_id="ab" * 16).body == {
            "revision": 1
        }
        assert client.address == there.address
    assert b"Idempotency-Key: " + b"ab" * 16 in there.requests[0]
    with connect_to_first_reachable([frozen, there.address]) as client:
        assert client.get("/v1/jobs").body == {"revision": 1}


@pytest.mark.parametrize("answer", [READ_ONLY, NO_LEADER])
def test_a_node_that_is_cut_off_is_left(answer: bytes, node: Callable[..., ScriptedNode]) -> None:
    """It certainly did nothing, so also a write whose answer must not get lost goes on."""
    for method in ("POST", "PUT"):  # A PUT creates a token, so it is not safe to repeat.
        first, second = node(answer), node(OK)
        with connect_to_first_reachable([first.address, second.address]) as client:
            assert client.request(method, "/v1/acl/tokens/ci").body == {"revision": 1}


def test_what_may_be_done_already_is_repeated_by_its_id_only(
    frozen: str, node: Callable[..., ScriptedNode]
) -> None:
    """Nobody else is asked for a write without one. When the others refuse, the first may still
    have done it."""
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


def test_the_socket_of_a_node_is_another_caller(frozen: str) -> None:
    """Its request ids are not those of a token: the write would be done twice."""
    with connect_to_first_reachable([frozen, "unix:/none"]) as client:
        with pytest.raises(OutcomeUnknown, match="did not respond") as caught:
            client.request("PUT", "/v1/jobs/web", body={})
        assert "unix:" not in str(caught.value)  # it was not even tried


@pytest.mark.parametrize(
    ("answer", "error"),
    [
        (build_problem_response(409, reason="conflict"), CommandRejected),
        (build_problem_response(429, reason="overloaded"), Overloaded),
    ],
)
def test_an_answer_is_an_answer(
    answer: bytes, error: type[HeroctlError], node: Callable[..., ScriptedNode]
) -> None:
    """A refusal is the cluster's, and who asks too often is not to ask the others."""
    first, second = node(*[answer] * (CLI_OVERLOAD_RETRIES + 1)), node(OK)
    with (
        connect_to_first_reachable([first.address, second.address]) as client,
        pytest.raises(error),
    ):
        client.get("/v1/jobs/web")
    assert second.requests == []


def test_without_any_the_error_says_most(frozen: str, node: Callable[..., ScriptedNode]) -> None:
    """What a node said; that node is asked next, for its copy. With silence all are named."""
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


def test_a_stream_begins_at_a_node_that_is_ready(
    frozen: str, node: Callable[..., ScriptedNode]
) -> None:
    """It could not go on at another one."""
    event = b'event: put\nid: 1.1\ndata: {"name": "web"}\n\n'
    second = node(OK, b"HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\n\r\n" + event)
    with connect_to_first_reachable([frozen, second.address]) as client:
        assert next(client.stream_events("/v1/watch")).cursor == "1.1"
    assert b"GET /readyz " in second.requests[0]
