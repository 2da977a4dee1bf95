"""Clients behind a reverse proxy: foreign responses, 429, and addresses with a path."""

from __future__ import annotations

import asyncio
import io
import json
import re
import threading
from collections.abc import Callable, Iterator
from typing import Any

import pytest

from heroctl_cli.cluster.connection import connect_to_first_reachable
from heroctl_core import AsyncClient, Client, CommandRejected, OutcomeUnknown, Unreachable
from heroctl_core.client.blocking import calls, endpoints
from heroctl_core.client.dialing import ClientTls, NodeAddress, convert_connect_error
from heroctl_core.errors import Overloaded, UsageError
from heroctl_core.limits import CLI_OVERLOAD_RETRIES
from heroctl_core.server.routes import ROUTES
from tests.harness.in_memory.memory_node import ServedNode, serve
from tests.harness.servers.scripted_node import OK, ScriptedNode, build_problem_response

MakeServer = Callable[..., ScriptedNode]


def response(
    status: int, body: bytes = b"<p>page</p>", kind: str = "text/html", extra: str = ""
) -> bytes:
    """Build a response of a server that is not a node."""
    head = f"HTTP/1.1 {status} X\r\nContent-Type: {kind}\r\nContent-Length: {len(body)}\r\n"
    return f"{head}{extra}Connection: close\r\n\r\n".encode() + body


# After these, a write may or may not have reached a node.
AMBIGUOUS = {
    "page": response(200),
    "latin-1 page": response(200, b"gr\xfc\xdf"),
    "empty": response(204, b""),
    "broken json": response(200, b"<p>", "application/json"),
    "deep json": response(200, b"[" * 5000, "application/json"),
    "json list": response(200, b"[]", "application/json"),
    "other json": response(200, b'{"status": "ok"}', "application/json"),
    "redirect": response(302, extra="Location: /login?secret=1\r\n"),
    **{str(status): response(status) for status in (500, 502, 503, 504)},
}
REFUSALS = {str(status): response(status) for status in (400, 401, 403, 404, 405)}
FOREIGN = AMBIGUOUS | REFUSALS


@pytest.fixture
def server() -> Iterator[MakeServer]:
    """Return a factory of scripted servers."""
    servers: list[ScriptedNode] = []

    def make(*scripts: bytes | None) -> ScriptedNode:
        servers.append(ScriptedNode(*scripts))
        return servers[-1]

    yield make
    for item in servers:
        item.close()


@pytest.fixture
def served(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ServedNode]:
    """Serve one node from memory."""
    with serve(tmp_path_factory.mktemp("node")) as node:
        yield node


@pytest.fixture
def pauses(monkeypatch: pytest.MonkeyPatch) -> list[float]:
    """Record the pauses of the blocking clients instead of waiting."""
    recorded: list[float] = []
    test_thread = threading.current_thread()
    real_sleep = calls.sleep

    def record(seconds: float) -> None:
        # A client that an earlier test closed may still be retrying in a background thread.
        if threading.current_thread() is test_thread:
            recorded.append(seconds)
        else:
            real_sleep(seconds)

    monkeypatch.setattr(calls, "sleep", record)
    monkeypatch.setattr(endpoints, "sleep", record)
    return recorded


def command_line(address: str) -> Client:
    """Return the command line's client, without an idle connection to block a scripted server."""
    return Client(address, fail_fast=True, overload_retries=CLI_OVERLOAD_RETRIES)


def upload(client: Client) -> Any:
    """Upload a small archive and return the response body."""
    return client.upload("/v1/restore", {}, io.BytesIO(b"x"), 1).body


COMMAND_LINE_READS: dict[str, Callable[[Client], object]] = {
    "get": lambda client: client.get("/v1/jobs"),
    "watch": lambda client: next(client.stream_events("/v1/watch")),
    "download": lambda client: client.download("/v1/snapshot", None, io.BytesIO()),
}


@pytest.mark.parametrize("read", COMMAND_LINE_READS)
@pytest.mark.parametrize("name", FOREIGN)
def test_foreign_response_to_a_read_is_unreachable(
    server: MakeServer, name: str, read: str
) -> None:
    with pytest.raises(Unreachable, match="is not from a HeroCtl node") as caught:
        COMMAND_LINE_READS[read](command_line(server(FOREIGN[name]).address))
    assert "proxy" in str(caught.value.hint) and "secret" not in str(caught.value)


@pytest.mark.parametrize("name", FOREIGN)
def test_write_is_unknown_unless_the_proxy_refused_it(server: MakeServer, name: str) -> None:
    expected = OutcomeUnknown if name in AMBIGUOUS else Unreachable
    with pytest.raises(expected, match="is not from a HeroCtl node"):
        command_line(server(FOREIGN[name]).address).request("DELETE", "/v1/jobs/web")
    with pytest.raises(expected, match="is not from a HeroCtl node"):
        upload(command_line(server(FOREIGN[name]).address))


@pytest.mark.parametrize("name", ["page", "redirect", "404"])
def test_libraries_do_not_retry_a_wrong_address(server: MakeServer, name: str) -> None:
    proxy = server(*[FOREIGN[name]] * 3, OK)
    with Client(proxy.address) as client:
        for call in (client.status, client.watch):
            with pytest.raises(Unreachable, match="is not from a HeroCtl node"):
                call()
    with pytest.raises(Unreachable, match="is not from a HeroCtl node"):
        asyncio.run(AsyncClient(proxy.address).jobs.get("web"))
    assert len(proxy.requests) == 3


@pytest.mark.parametrize("name", ["page", "404", "502"])
def test_write_continues_at_the_next_address(server: MakeServer, name: str) -> None:
    proxy = server(FOREIGN[name])
    node = server(OK)
    with Client([proxy.address, node.address]) as client:
        client._calls.nodes.prefer(NodeAddress(proxy.address))
        assert client.jobs.put("web", {}).revision == 1
    keys = {item.requests[0].split(b"Idempotency-Key: ")[1][:32] for item in (proxy, node)}
    assert len(keys) == 1


@pytest.mark.usefixtures("pauses")
@pytest.mark.parametrize("status", [404, 413])
def test_refusal_after_a_gateway_timeout_is_unknown(server: MakeServer, status: int) -> None:
    with Client(server(response(504), response(status)).address) as client:
        with pytest.raises(OutcomeUnknown) as caught:
            client.jobs.put("web", {})
        assert caught.value.request_id is not None


def test_results_are_accepted_from_a_gateway_that_drops_headers(server: MakeServer) -> None:
    routes = [route for route in ROUTES if route.response.get("required")]
    results = [dict.fromkeys(route.response["required"]) for route in routes]
    responses = (response(200, json.dumps(item).encode(), "application/json") for item in results)
    gateway = server(*responses, response(200, b"heroctl_revision 1\n", "text/plain"))
    with Client(gateway.address) as client:
        for route, result in zip(routes, results, strict=True):
            assert client.request(route.method, re.sub("{.*?}", "a", route.path)).body == result
        assert client.request("GET", "/metrics").body == "heroctl_revision 1\n"


def test_response_to_another_request_is_discarded(server: MakeServer) -> None:
    def reply(revision: int, request_id: str) -> bytes:
        body = json.dumps({"revision": revision}).encode()
        return response(200, body, "application/json", f"X-Request-Id: {request_id}\r\n")

    with Client(server(reply(1, "hc-1-a"), reply(2, "id-of-a-proxy")).address) as client:
        assert client.get("/v1/revisions").body == {"revision": 2}


def test_unreachable_node_says_that_https_proxy_is_not_used(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setenv("HTTPS_PROXY", "http://proxy.invalid")
    error = convert_connect_error(TimeoutError(), NodeAddress("https://a.invalid:1"), ClientTls())
    assert error.hint == "HTTPS_PROXY is not used: clients connect directly"


def test_upload_result_is_accepted_from_a_gateway_that_drops_headers(server: MakeServer) -> None:
    result = {"checks": [], "seconds": {}}
    reply = response(200, json.dumps(result).encode(), "application/json")
    with Client(server(reply, reply).address, fail_fast=True) as client:
        assert client.upload("/v1/drill", {}, io.BytesIO(b"x"), 1).body == result
        with pytest.raises(OutcomeUnknown):  # A restore report has other keys.
            client.upload("/v1/snapshot", {}, io.BytesIO(b"x"), 1)


def test_body_limit_of_a_proxy_is_too_large(server: MakeServer) -> None:
    address = server(response(413), response(413)).address
    for call in (
        lambda: Client(address).jobs.put("web", {}),
        lambda: upload(command_line(address)),
    ):
        with pytest.raises(CommandRejected, match="a proxy") as caught:
            call()
        assert caught.value.reason == "too_large"


def test_malformed_event_is_unreachable(server: MakeServer) -> None:
    proxy = server(response(200, b"data: hello\n\n", "text/event-stream"))
    with Client(proxy.address) as client, pytest.raises(Unreachable, match="not from a HeroCtl"):
        client.watch()


@pytest.mark.parametrize(
    ("headers", "seconds"),
    [
        ("Retry-After: 3\r\n", 3),
        (
            "Retry-After: Fri, 01 Jan 2027 00:00:04 GMT\r\nDate: Fri, 01 Jan 2027 00:00:00 GMT\r\n",
            4,
        ),
        ("Retry-After: soon\r\n", 0),
        ("", 0),
    ],
)
def test_429_is_retried_after_the_requested_pause(
    server: MakeServer, pauses: list[float], headers: str, seconds: int
) -> None:
    busy = response(429, extra=headers)
    with Client(server(busy, OK).address) as client:
        assert client.request("PUT", "/v1/acl/tokens/ci").body == {"revision": 1}
    assert connect_to_first_reachable([server(busy, OK).address]).get("/v1/jobs").body == {
        "revision": 1
    }
    assert upload(command_line(server(busy, OK).address)) == {"revision": 1}
    assert [int(pause) for pause in pauses] == [seconds] * 3 and all(pauses)


def test_async_client_retries_429(server: MakeServer) -> None:
    client = AsyncClient(server(response(429), OK).address)
    assert asyncio.run(client.jobs.put("web", {})).revision == 1


def test_429_beyond_the_deadline_is_raised_at_once(server: MakeServer, pauses: list[float]) -> None:
    address = server(*[response(429, extra="Retry-After: 3600\r\n")] * 2).address
    for call in (
        Client(address).status,
        lambda: connect_to_first_reachable([address]).get("/v1/jobs"),
    ):
        with pytest.raises(Overloaded) as caught:
            call()
        assert caught.value.retry_after_s == 3600
    assert pauses == []


def test_429_after_a_lost_write_is_unknown(server: MakeServer) -> None:
    proxy = server(None, response(429, extra="Retry-After: 3600\r\n"))
    with pytest.raises(OutcomeUnknown):
        connect_to_first_reachable([proxy.address]).request("PUT", "/v1/jobs/web", body={})


@pytest.mark.usefixtures("pauses")
def test_command_line_retries_the_429_of_a_node(server: MakeServer) -> None:
    node = server(build_problem_response(429, reason="overloaded"), OK)
    assert connect_to_first_reachable([node.address]).get("/v1/jobs").body == {"revision": 1}


@pytest.mark.parametrize(
    ("text", "host", "port", "path"),
    [
        ("https://example.org", "example.org", 443, ""),
        ("https://example.org/a/b/", "example.org", 443, "/a/b"),
        ("https://example.org:7100/", "example.org", 7100, ""),
        ("https://[::1]/a:1", "::1", 443, "/a:1"),
        ("http://localhost/a", "localhost", 80, "/a"),
        ("[::1]:7100", "::1", 7100, ""),
    ],
)
def test_address_may_omit_the_port_and_have_a_path(
    text: str, host: str, port: int, path: str
) -> None:
    target = NodeAddress(text)
    assert (target.host_and_port, target.url.base_path) == ((host, port), path)


@pytest.mark.parametrize(
    "text",
    [
        *(
            "localhost",
            "https://",
            "https://a:",
            "https://a:x/b",
            "https://a/b c",
            "https://a\r\nb",
        ),
        *("http://example.org/a", "https://a/?token=secret", "https://me:secret@a:443"),
    ],
)
def test_bad_address_is_refused_without_showing_secrets(text: str) -> None:
    with pytest.raises(UsageError) as caught:
        NodeAddress(text)
    assert "secret" not in str(caught.value)


def test_requests_begin_with_the_path_of_the_address(server: MakeServer) -> None:
    proxy = server(OK)
    with Client(f"http://{proxy.address}/control/") as client:
        client.jobs.put("web", {})
    expected = f"PUT /control/v1/jobs/web HTTP/1.1\r\nHost: {proxy.address}\r\n"
    assert proxy.requests[0].startswith(expected.encode())


def test_path_that_reaches_the_node_is_not_a_missing_resource(served: ServedNode) -> None:
    with Client(f"{served.address}/control", token=served.token()) as client:
        for call in (lambda: client.jobs.get("a/b"), client.watch):
            with pytest.raises(Unreachable, match="no proxy removed the path /control"):
                call()
