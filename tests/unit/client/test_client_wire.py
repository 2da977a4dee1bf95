"""What a client sends and hears, without a node."""

from __future__ import annotations

from typing import Any

import pytest

from heroctl_core.client.response_parser import MalformedResponse, ResponseHead, ResponseParser
from heroctl_core.client.wire import (
    EventParser,
    ResponseLost,
    build_call,
    new_request_id,
    parse_response,
)
from heroctl_core.errors import CommandRejected, HeroctlError, NoLeader, UsageError
from heroctl_core.server.route import Route
from heroctl_core.server.routes import ROUTES
from heroctl_core.state.envelope import request_stamp_ms

HARMLESS = {  # told again, these change nothing
    ("PUT", "/v1/node-heartbeat/{name:.+}"),
    ("POST", "/v1/check"),
    ("POST", "/v1/lock-renewals"),
}
# The text of a token is in one answer only; and a node of the release before looks at no key when
# it is asked to run a task.
SENT_ONCE = {("PUT", "/v1/acl/tokens/{name:.+}"), ("POST", "/v1/task-run/{name:.+}")}


@pytest.mark.parametrize("route", ROUTES, ids=lambda route: f"{route.method} {route.template}")
def test_only_what_is_done_once_is_repeated(route: Route) -> None:
    """A client's rule for each request is what the server's table of routes says."""
    call = build_call(route.method, route.path.partition("{")[0] + "x" * ("{" in route.path))
    is_safe = route.method == "GET" or route.is_idempotent or (route.method, route.path) in HARMLESS
    assert call.may_repeat == (is_safe and (route.method, route.path) not in SENT_ONCE)


@pytest.mark.parametrize(
    ("method", "given", "why"),
    [
        ("GET / HTTP/1.1\r\nX: y", {}, "method is"),
        ("PUT", {"body": {"spec": object()}}, "cannot be encoded as JSON"),
        ("PUT", {"body": "\ud800"}, "cannot be encoded as JSON"),
        ("PUT", {"request_id": "a\r\nX: y"}, "printable ASCII"),
        ("PUT", {"request_id": b"short"}, "request id has 16 bytes"),
    ],
)
def test_what_http_cannot_carry_is_refused(method: str, given: dict[str, Any], why: str) -> None:
    """Before anything is sent."""
    with pytest.raises(HeroctlError, match=why):
        build_call(method, "/v1/jobs/web", **given)


def test_a_request_id_carries_no_time() -> None:
    """A node takes its own clock for it, whatever that of the client shows."""
    for now_ms in (0, 1_800_000_000_000):
        assert request_stamp_ms(new_request_id(), now_ms) == now_ms


@pytest.mark.parametrize("path", ["/v1/jobs/a b", "/v1/jobs/a\r\nX-Y: z", "v1/jobs", ""])
def test_a_path_is_quoted_before_it_is_sent(path: str) -> None:
    """What a user wrote is part of a request, never a line of its own."""
    with pytest.raises(UsageError, match="not a valid request path"):
        build_call("GET", path)


@pytest.mark.parametrize("size", [1, 7, 10_000])
def test_events_are_read_from_any_pieces(size: int) -> None:
    """However the network cuts them; comments say nothing."""
    sent = (
        b':\n\nevent: bookmark\nid: 1.2\ndata: {"cursor":"1.2"}\n\n'
        b'event: put\nid: 1.3\ndata: {"name":"\xc3\xa4: b"}\n\n'
    )
    events = EventParser()
    found = [e for at in range(0, len(sent), size) for e in events.feed(sent[at : at + size])]
    assert [(each.name, each.cursor) for each in found] == [("bookmark", "1.2"), ("put", "1.3")]
    assert found[1].body == {"name": "ä: b"}


def test_answers_are_read_one_after_another() -> None:
    """Also when the node asks for a body first, and when the last one has no length."""
    reader = ResponseParser()
    reader.feed(b"HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n{")
    assert reader.is_continued
    assert reader.head == ResponseHead(200, {"content-length": "2"})
    assert not reader.is_complete
    reader.feed(b"}")
    assert reader.is_complete and reader.keeps_alive
    assert reader.take_body() == b"{}"
    reader.reset()
    reader.feed(b"HTTP/1.1 404 Not Found\r\nConnection: close\r\n\r\nno")
    reader.feed(b"")
    assert (reader.take_body(), reader.is_complete, reader.keeps_alive) == (b"no", True, False)


def test_half_an_answer_is_none() -> None:
    """The connection broke off."""
    reader = ResponseParser()
    reader.feed(b"HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\nhalf")
    with pytest.raises(MalformedResponse, match="closed unexpectedly"):
        reader.feed(b"")


def test_a_problem_is_its_error() -> None:
    """With the pause that the node asks for, and its status."""
    told = b'{"reason": "no_leader", "detail": "none", "hint": "wait"}'
    with pytest.raises(NoLeader, match="none") as caught:
        parse_response(ResponseHead(503, {"retry-after": "2"}), told)
    assert (caught.value.retry_after_s, caught.value.http_status) == (2, 503)
    with pytest.raises(CommandRejected) as denied:
        parse_response(ResponseHead(401, {}), b'{"reason": "denied", "detail": "no"}')
    assert denied.value.http_status == 401


def test_a_proxy_without_its_node_gives_no_answer() -> None:
    """Nobody knows what became of the request."""
    with pytest.raises(ResponseLost, match="502"):
        parse_response(ResponseHead(502, {}), b"<html>Bad Gateway")
