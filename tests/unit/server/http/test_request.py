"""HTTP/1.1 conformance: fragmented and pipelined requests, chunked and unread bodies."""

from __future__ import annotations

import json
import logging
import socket
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from email.utils import parsedate_to_datetime
from http.client import HTTPConnection, HTTPResponse

import pytest

from tests.harness.in_memory.memory_node import ServedNode

LONG_S = 10.0


@contextmanager
def connect_raw(served: ServedNode) -> Iterator[socket.socket]:
    """Open a plain socket to the server."""
    host, port = served.address.split(":")
    with socket.create_connection((host, int(port)), timeout=LONG_S) as connection:
        yield connection


def read_response(connection: socket.socket, method: str = "GET") -> tuple[int, bytes]:
    """Read exactly one response and return its status and body."""
    head = b""
    while not head.endswith(b"\r\n\r\n"):
        byte = connection.recv(1)
        assert byte, head
        head += byte
    status = int(head.split()[1])
    fields = dict(line.split(b": ", 1) for line in head.split(b"\r\n")[1:-2])
    length = 0 if method == "HEAD" else int(fields[b"Content-Length"])
    body = b""
    while len(body) < length:
        body += connection.recv(length - len(body))
    return status, body


def build_put(token: str, name: str, body: bytes = b'{"spec": {}}', **fields: str) -> bytes:
    """Return the bytes of a request that writes a job."""
    headers = {"Host": "x", "Authorization": f"Bearer {token}"}
    headers |= {"Content-Type": "application/json", "Content-Length": str(len(body))}
    headers |= {field.replace("_", "-"): value for field, value in fields.items()}
    head = "".join(f"{field}: {value}\r\n" for field, value in headers.items() if value)
    return f"PUT /v1/jobs/{name} HTTP/1.1\r\n{head}\r\n".encode() + body


@pytest.mark.slow
def test_pipelined_requests_are_answered_in_order(served: ServedNode) -> None:
    """The requests exceed one read buffer."""
    count = 300
    token = served.token()
    read = f"GET /v1/{{}} HTTP/1.1\r\nAuthorization: Bearer {token}\r\n\r\n"
    one = build_put(token, "web") + (read.format("jobs/web") + read.format("nothing")).encode()
    with connect_raw(served) as connection:
        connection.sendall(one * count)
        responses = [read_response(connection) for _ in range(3 * count)]
    assert [status for status, _ in responses] == [200, 200, 404] * count
    written = [json.loads(body)["revision"] for _, body in responses[::3]]
    assert written == [json.loads(body)["meta"]["revision"] for _, body in responses[1::3]]


def test_half_closed_client_still_gets_its_responses(served: ServedNode) -> None:
    """`nc -N` behaves this way (RFC 9112, 9.6). These responses come from a worker thread."""
    read = f"GET /v1/jobs HTTP/1.1\r\nAuthorization: Bearer {served.token()}\r\n\r\n".encode()
    with connect_raw(served) as connection:
        connection.sendall(2 * read)
        connection.shutdown(socket.SHUT_WR)
        assert [read_response(connection)[0] for _ in range(2)] == [200, 200]
        assert connection.recv(1) == b""


def test_request_may_arrive_byte_by_byte(served: ServedNode) -> None:
    with connect_raw(served) as connection:
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        for byte in build_put(served.token(), "web"):
            connection.send(bytes([byte]))
        assert read_response(connection)[0] == 200


def test_chunked_body_is_accepted_up_to_the_size_limit(served: ServedNode) -> None:
    """Its length is known only at its end (RFC 9112, 7.1)."""
    head = build_put(served.token(), "web", b"", Content_Length="", Transfer_Encoding="chunked")
    with connect_raw(served) as connection:
        connection.sendall(head + b'6\r\n{"spec\r\n6\r\n": {}}\r\n0\r\n\r\n')
        assert read_response(connection)[0] == 200
        connection.sendall(head)
        for _ in range(100):
            connection.sendall(b"1000\r\n" + bytes(4096) + b"\r\n")
        connection.sendall(b"0\r\n\r\n")
        status, body = read_response(connection)
    assert (status, json.loads(body)["reason"]) == (413, "too_large")


def test_body_of_a_rejected_request_is_drained(served: ServedNode) -> None:
    with connect_raw(served) as connection:
        connection.sendall(
            build_put("none", "web", bytes(3_000_000)) + build_put(served.token(), "web")
        )
        assert [read_response(connection)[0] for _ in range(2)] == [401, 200]


def test_unused_body_is_drained_after_the_response(served: ServedNode) -> None:
    """Part of the body is buffered while the response is built, and the rest is read afterwards."""
    head = f"GET /v1/snapshot HTTP/1.1\r\nAuthorization: Bearer {served.token()}\r\n"
    with connect_raw(served) as connection:
        connection.sendall(f"{head}Content-Length: 50000000\r\n\r\n".encode())
        connection.sendall(bytes(50_000_000) + b"GET /livez HTTP/1.1\r\n\r\n")
        assert [read_response(connection)[0] for _ in range(2)] == [200, 200]


def test_rejection_reaches_a_client_that_did_not_wait_for_continue(served: ServedNode) -> None:
    """Closing the connection while the body arrives would discard the response."""
    with connect_raw(served) as connection:
        connection.sendall(build_put("none", "web", bytes(20_000_000), Expect="100-continue"))
        assert read_response(connection)[0] == 401


@pytest.mark.parametrize(
    "framing",
    [
        {"Content_Length": "12", "Transfer_Encoding": "chunked"},
        {"Content_Length": "12\r\nContent-Length: 0"},
        {"Content_Length": "-1"},
        {"Content_Length": "+12"},
        {"Content_Length": "", "Transfer_Encoding": "x, chunked, x"},
    ],
)
def test_ambiguous_body_length_cannot_smuggle_a_request(
    served: ServedNode, framing: dict[str, str]
) -> None:
    """A proxy might interpret such lengths differently (RFC 9112, 11.2)."""
    hidden = b"GET /v1/jobs HTTP/1.1\r\n\r\n"
    with connect_raw(served) as connection:
        connection.sendall(build_put(served.token(), "web", **framing) + hidden)
        assert read_response(connection)[0] in (400, 415)
        assert connection.recv(1) == b""
    assert served.node.jobs.list() == []


def test_head_absolute_targets_upgrades_and_http_1_0_are_handled(served: ServedNode) -> None:
    with connect_raw(served) as connection:
        connection.sendall(b"HEAD /livez HTTP/1.1\r\n\r\n")
        assert read_response(connection, "HEAD")[0] == 200
        connection.sendall(b"HEAD /v1/watch HTTP/1.1\r\n\r\n")
        assert read_response(connection, "HEAD")[0] == 405
        connection.sendall(b"GET http://node-1:7100/livez?x=1 HTTP/1.1\r\n\r\n")
        assert b"unknown query parameter 'x'" in read_response(connection)[1]
        offer = (
            b"Connection: Upgrade, HTTP2-Settings\r\nUpgrade: h2c\r\nHTTP2-Settings: AAMAAABk\r\n"
        )
        connection.sendall(2 * (b"GET /livez HTTP/1.1\r\n" + offer + b"\r\n"))
        assert [read_response(connection)[0] for _ in range(2)] == [200, 200]
        connection.sendall(b"GET /livez HTTP/1.0\r\n\r\n")
        assert read_response(connection)[0] == 200
        assert connection.recv(1) == b""


def test_http_1_0_client_gets_no_100_continue(served: ServedNode) -> None:
    """It would treat that as the final response (RFC 9110, 10.1.1)."""
    with connect_raw(served) as connection:
        request = build_put(served.token(), "web", Expect="100-continue")
        connection.sendall(request.replace(b"HTTP/1.1", b"HTTP/1.0"))
        assert read_response(connection)[0] == 200


def test_304_response_has_no_content_length(served: ServedNode) -> None:
    """A cache would take a zero as the length of its stored response (RFC 9110, 8.6)."""
    revision = served.node.jobs.put("web", {}).revision
    with connect_raw(served) as connection:
        head = f"GET /v1/jobs/web HTTP/1.1\r\nAuthorization: Bearer {served.token()}\r\n"
        connection.sendall(f'{head}If-None-Match: "{revision}"\r\n\r\n'.encode())
        response = HTTPResponse(connection)
        response.begin()
        assert (response.status, response.headers["Content-Length"]) == (304, None)


def test_watch_over_http_1_0_is_not_chunked(served: ServedNode) -> None:
    with connect_raw(served) as connection:
        head = f"GET /v1/watch HTTP/1.0\r\nAuthorization: Bearer {served.token()}\r\n\r\n"
        connection.sendall(head.encode())
        response = HTTPResponse(connection)
        response.begin()
        assert response.headers["Transfer-Encoding"] is None
        assert response.readline() == b"event: bookmark\n"


@pytest.mark.parametrize("line", [b"X: " + b"x" * 100 + b"\r\n", b"x"])
def test_endless_headers_are_rejected(served: ServedNode, line: bytes) -> None:
    with connect_raw(served) as connection, pytest.raises((BrokenPipeError, ConnectionResetError)):
        connection.sendall(b"GET /livez HTTP/1.1\r\nX: ")
        while True:
            connection.sendall(line * 1000)


@pytest.mark.slow
def test_client_that_does_not_read_gets_backpressure(
    served: ServedNode, caplog: pytest.LogCaptureFixture
) -> None:
    """Otherwise a hundred short requests would fill the memory with responses."""
    for number in range(20):
        served.node.jobs.put(f"job-{number}", {"filling": "x" * 190_000})
    get = f"GET /v1/jobs HTTP/1.1\r\nAuthorization: Bearer {served.token()}\r\n"
    with caplog.at_level("DEBUG", "heroctl.api"), connect_raw(served) as non_reader:
        non_reader.sendall(100 * f"{get}X-Request-Id: deaf\r\n\r\n".encode())
        with connect_raw(served) as other:
            for _ in range(50):  # The non-reading client could have had as many responses.
                other.sendall(f"{get}\r\n".encode())
                assert read_response(other)[0] == 200
        answered = [vars(record).get("request_id") for record in caplog.records]
    assert 0 < answered.count("deaf") < 10


def test_error_after_a_response_sends_no_second_response(
    served: ServedNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The client would treat it as the response to its next request."""

    def raise_error(*_: object) -> None:
        raise ValueError("a defect")

    monkeypatch.setattr("heroctl_core.server.http.exchange.HttpExchange.log_request", raise_error)
    with connect_raw(served) as connection:
        connection.sendall(b"GET /livez HTTP/1.1\r\n\r\n")
        assert read_response(connection)[0] == 200
        assert connection.recv(1) == b""


def test_client_disconnect_is_not_logged_and_affects_no_one_else(
    served: ServedNode, caplog: pytest.LogCaptureFixture
) -> None:
    whole = build_put(served.token(), "web")
    with caplog.at_level(logging.WARNING):
        for request in (whole[:-3], whole, whole[:40]):
            with connect_raw(served) as connection:
                connection.sendall(request)
        assert served.client().get("/v1/jobs").revision is not None
    assert caplog.records == []


def test_http_2_upgrade_offer_does_not_drop_the_body(served: ServedNode) -> None:
    """Java's client offers the upgrade with its first request, and httptools then skips the body.

    httptools also ignores a repeated Transfer-Encoding, which could smuggle a request.
    """
    offer = {"Connection": "Upgrade, HTTP2-Settings", "Upgrade": "h2c", "HTTP2_Settings": "AAMAAA"}
    chunked = {"Content_Length": "", "Transfer_Encoding": "chunked"}
    token = served.token()
    with connect_raw(served) as connection:
        for _ in range(2):
            connection.sendall(build_put(token, "web", **offer))
            assert read_response(connection)[0] == 200
            body = b'c\r\n{"spec": {}}\r\n0\r\n\r\n'
            connection.sendall(build_put(token, "web", body, **offer, **chunked))
            assert read_response(connection)[0] == 200
        chunked["Transfer_Encoding"] += "\r\nTransfer-Encoding: identity"
        connection.sendall(build_put(token, "hidden", body, **offer, **chunked))
        assert read_response(connection)[0] == 400
    assert [job.name for job in served.node.jobs.list()] == ["web"]


def test_trailers_do_not_leak_into_the_next_request(served: ServedNode) -> None:
    """Behind a proxy, the next request may come from another client."""
    head = build_put(served.token(), "web", b"", Content_Length="", Transfer_Encoding="chunked")
    trailer = f"Authorization: Bearer {served.node.acl.put_token('other', ['test']).text}\r\n"
    with connect_raw(served) as connection:
        connection.sendall(head + b'c\r\n{"spec": {}}\r\n0\r\n' + trailer.encode() + b"\r\n")
        assert read_response(connection)[0] == 200
        connection.sendall(b"GET /v1/jobs HTTP/1.1\r\n\r\n")
        assert read_response(connection)[0] == 401


@pytest.mark.parametrize("line", [b"X: " + b"x" * 100 + b"\r\n", b"x"])
def test_endless_trailers_are_rejected(served: ServedNode, line: bytes) -> None:
    """Like headers, trailers are kept in memory."""
    head = build_put(served.token(), "web", b"", Content_Length="", Transfer_Encoding="chunked")
    with connect_raw(served) as connection:
        connection.sendall(head + b'c\r\n{"spec": {}}\r\n0\r\nX: ')
        with suppress(BrokenPipeError, ConnectionResetError):
            for _ in range(200):
                connection.sendall(line * (100_000 // len(line)))
            pytest.fail("twenty megabytes of trailers were read")


def test_requests_after_the_final_response_are_not_executed(served: ServedNode) -> None:
    """The client resends them when it sees the connection close (RFC 9112, 9.6)."""
    token = served.token()
    long = build_put(token, "web", b"", Content_Length="", Transfer_Encoding="chunked")
    long += b"%x\r\n%b\r\n0\r\n\r\n" % (300_000, bytes(300_000))
    with connect_raw(served) as connection:
        connection.sendall(long + build_put(token, "late"))
        assert read_response(connection)[0] == 413
        assert connection.recv(1) == b""
    assert served.node.jobs.list() == []


def test_response_has_a_date_header(served: ServedNode) -> None:
    """Clients use it to estimate their clock skew (RFC 9110, 6.6.1)."""
    connection = HTTPConnection(served.address, timeout=LONG_S)
    connection.request("GET", "/livez")
    date = connection.getresponse().headers["Date"]
    connection.close()
    assert abs(parsedate_to_datetime(date).timestamp() - time.time()) < 60
