"""HTTP/1.1 as others speak it: in pieces, several requests at once, bodies that nobody wants."""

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

from tests.harness.memory_node import ServedNode

LONG_S = 10.0


@contextmanager
def connected(served: ServedNode) -> Iterator[socket.socket]:
    """A connection on which every byte is the test's own."""
    host, port = served.address.split(":")
    with socket.create_connection((host, int(port)), timeout=LONG_S) as connection:
        yield connection


def answer(connection: socket.socket, method: str = "GET") -> tuple[int, bytes]:
    """Status and body of the next answer. It is read to its end and no further."""
    head = b""
    while not head.endswith(b"\r\n\r\n"):
        byte = connection.recv(1)
        assert byte, head
        head += byte
    status = int(head.split()[1])
    fields = dict(line.split(b": ", 1) for line in head.split(b"\r\n")[1:-2])
    left = 0 if method == "HEAD" else int(fields[b"Content-Length"])
    body = b""
    while len(body) < left:
        body += connection.recv(left - len(body))
    return status, body


def put(token: str, name: str, body: bytes = b'{"spec": {}}', **fields: str) -> bytes:
    """A whole request that writes a job."""
    told = {"Host": "x", "Authorization": f"Bearer {token}"}
    told |= {"Content-Type": "application/json", "Content-Length": str(len(body))}
    told |= {field.replace("_", "-"): value for field, value in fields.items()}
    head = "".join(f"{field}: {value}\r\n" for field, value in told.items() if value)
    return f"PUT /v1/jobs/{name} HTTP/1.1\r\n{head}\r\n".encode() + body


def test_requests_that_come_together_are_answered_in_their_order(served: ServedNode) -> None:
    """Writes, reads and refusals, more than one buffer holds."""
    count, token = 300, served.token()
    read = f"GET /v1/{{}} HTTP/1.1\r\nAuthorization: Bearer {token}\r\n\r\n"
    one = put(token, "web") + (read.format("jobs/web") + read.format("nothing")).encode()
    with connected(served) as connection:
        connection.sendall(one * count)
        said = [answer(connection) for _ in range(3 * count)]
    assert [status for status, _ in said] == [200, 200, 404] * count
    written = [json.loads(body)["revision"] for _, body in said[::3]]
    assert written == [json.loads(body)["meta"]["revision"] for _, body in said[1::3]]


def test_who_sends_nothing_more_still_gets_the_answers(served: ServedNode) -> None:
    """As `nc -N` does (RFC 9112, 9.6); also when a thread has to look for them."""
    read = f"GET /v1/jobs HTTP/1.1\r\nAuthorization: Bearer {served.token()}\r\n\r\n".encode()
    with connected(served) as connection:
        connection.sendall(2 * read)
        connection.shutdown(socket.SHUT_WR)
        assert [answer(connection)[0] for _ in range(2)] == [200, 200]
        assert connection.recv(1) == b""


def test_a_request_may_come_byte_by_byte(served: ServedNode) -> None:
    """Head and body."""
    with connected(served) as connection:
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        for byte in put(served.token(), "web"):
            connection.send(bytes([byte]))
        assert answer(connection)[0] == 200


def test_a_body_may_come_in_chunks(served: ServedNode) -> None:
    """Its length is known at its end only (RFC 9112, 7.1), and its limit counts as well."""
    head = put(served.token(), "web", b"", Content_Length="", Transfer_Encoding="chunked")
    with connected(served) as connection:
        connection.sendall(head + b'6\r\n{"spec\r\n6\r\n": {}}\r\n0\r\n\r\n')
        assert answer(connection)[0] == 200
        connection.sendall(head)
        for _ in range(100):
            connection.sendall(b"1000\r\n" + bytes(4096) + b"\r\n")
        connection.sendall(b"0\r\n\r\n")
        status, body = answer(connection)
    assert (status, json.loads(body)["reason"]) == (413, "too_large")


def test_a_body_that_nobody_wants_is_read_to_its_end(served: ServedNode) -> None:
    """A refusal may come before it; the next request is found behind it."""
    with connected(served) as connection:
        connection.sendall(put("none", "web", bytes(3_000_000)) + put(served.token(), "web"))
        assert [answer(connection)[0] for _ in range(2)] == [401, 200]


def test_a_body_that_is_held_is_let_go_with_the_answer(served: ServedNode) -> None:
    """Of one that comes while the answer is made a part is kept; the rest was never read then."""
    head = f"GET /v1/snapshot HTTP/1.1\r\nAuthorization: Bearer {served.token()}\r\n"
    with connected(served) as connection:
        connection.sendall(f"{head}Content-Length: 50000000\r\n\r\n".encode())
        connection.sendall(bytes(50_000_000) + b"GET /livez HTTP/1.1\r\n\r\n")
        assert [answer(connection)[0] for _ in range(2)] == [200, 200]


def test_a_refusal_reaches_a_client_that_did_not_wait_for_it(served: ServedNode) -> None:
    """It asked whether to send its body, and sent it: to hang up would take the answer away."""
    with connected(served) as connection:
        connection.sendall(put("none", "web", bytes(20_000_000), Expect="100-continue"))
        assert answer(connection)[0] == 401


@pytest.mark.parametrize(
    "lie",
    [
        {"Content_Length": "12", "Transfer_Encoding": "chunked"},
        {"Content_Length": "12\r\nContent-Length: 0"},
        {"Content_Length": "-1"},
        {"Content_Length": "+12"},
        {"Content_Length": "", "Transfer_Encoding": "x, chunked, x"},
    ],
)
def test_no_request_hides_in_another(served: ServedNode, lie: dict[str, str]) -> None:
    """A proxy before us may read such lengths in another way (RFC 9112, 11.2)."""
    hidden = b"GET /v1/jobs HTTP/1.1\r\n\r\n"
    with connected(served) as connection:
        connection.sendall(put(served.token(), "web", **lie) + hidden)
        assert answer(connection)[0] in (400, 415)
        assert connection.recv(1) == b""
    assert served.node.jobs.list() == []


def test_old_and_curious_clients_are_answered(served: ServedNode) -> None:
    """HTTP/1.0, a target as to a proxy, HEAD, an offer to change the protocol, as curl makes."""
    with connected(served) as connection:
        connection.sendall(b"HEAD /livez HTTP/1.1\r\n\r\n")
        assert answer(connection, "HEAD")[0] == 200
        connection.sendall(b"HEAD /v1/watch HTTP/1.1\r\n\r\n")
        assert answer(connection, "HEAD")[0] == 405
        connection.sendall(b"GET http://node-1:7100/livez?x=1 HTTP/1.1\r\n\r\n")
        assert b"unknown query parameter 'x'" in answer(connection)[1]
        offer = (
            b"Connection: Upgrade, HTTP2-Settings\r\nUpgrade: h2c\r\nHTTP2-Settings: AAMAAABk\r\n"
        )
        connection.sendall(2 * (b"GET /livez HTTP/1.1\r\n" + offer + b"\r\n"))
        assert [answer(connection)[0] for _ in range(2)] == [200, 200]
        connection.sendall(b"GET /livez HTTP/1.0\r\n\r\n")
        assert answer(connection)[0] == 200
        assert connection.recv(1) == b""


def test_an_old_client_is_not_told_to_continue(served: ServedNode) -> None:
    """It would take that for the answer (RFC 9110, 10.1.1)."""
    with connected(served) as connection:
        asked = put(served.token(), "web", Expect="100-continue")
        connection.sendall(asked.replace(b"HTTP/1.1", b"HTTP/1.0"))
        assert answer(connection)[0] == 200


def test_what_has_not_changed_has_no_length(served: ServedNode) -> None:
    """A cache would take a zero for that of what it has (RFC 9110, 8.6)."""
    revision = served.node.jobs.put("web", {}).revision
    with connected(served) as connection:
        head = f"GET /v1/jobs/web HTTP/1.1\r\nAuthorization: Bearer {served.token()}\r\n"
        connection.sendall(f'{head}If-None-Match: "{revision}"\r\n\r\n'.encode())
        response = HTTPResponse(connection)
        response.begin()
        assert (response.status, response.headers["Content-Length"]) == (304, None)


def test_a_watch_over_http_1_0_ends_with_its_connection(served: ServedNode) -> None:
    """There were no chunks yet."""
    with connected(served) as connection:
        head = f"GET /v1/watch HTTP/1.0\r\nAuthorization: Bearer {served.token()}\r\n\r\n"
        connection.sendall(head.encode())
        response = HTTPResponse(connection)
        response.begin()
        assert response.headers["Transfer-Encoding"] is None
        assert response.readline() == b"event: bookmark\n"


@pytest.mark.parametrize("line", [b"X: " + b"x" * 100 + b"\r\n", b"x"])
def test_a_head_without_end_is_refused(served: ServedNode, line: bytes) -> None:
    """Many headers, or one that goes on and on."""
    with connected(served) as connection, pytest.raises((BrokenPipeError, ConnectionResetError)):
        connection.sendall(b"GET /livez HTTP/1.1\r\nX: ")
        while True:
            connection.sendall(line * 1000)


def test_who_asks_without_reading_is_not_read_either(
    served: ServedNode, caplog: pytest.LogCaptureFixture
) -> None:
    """Or a hundred short requests would fill the memory with answers."""
    for number in range(20):
        served.node.jobs.put(f"job-{number}", {"filling": "x" * 190_000})
    get = f"GET /v1/jobs HTTP/1.1\r\nAuthorization: Bearer {served.token()}\r\n"
    with caplog.at_level("INFO", "heroctl.api"), connected(served) as deaf:
        deaf.sendall(100 * f"{get}X-Request-Id: deaf\r\n\r\n".encode())
        with connected(served) as other:
            for _ in range(50):  # meanwhile the deaf one could have had as many
                other.sendall(f"{get}\r\n".encode())
                assert answer(other)[0] == 200
        answered = [vars(record)["request_id"] for record in caplog.records]
    assert 0 < answered.count("deaf") < 10


def test_a_defect_behind_an_answer_sends_no_second_one(
    served: ServedNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The client would take it for the answer to its next request."""

    def broken(*_: object) -> None:
        raise ValueError("a defect")

    monkeypatch.setattr("heroctl_core.server.http.exchange.HttpExchange.log_request", broken)
    with connected(served) as connection:
        connection.sendall(b"GET /livez HTTP/1.1\r\n\r\n")
        assert answer(connection)[0] == 200
        assert connection.recv(1) == b""


def test_a_client_that_goes_away_is_its_own_matter(
    served: ServedNode, caplog: pytest.LogCaptureFixture
) -> None:
    """In the middle of a head or a body, and before its answer: nothing in the log, and others are
    served."""
    whole = put(served.token(), "web")
    with caplog.at_level(logging.WARNING):
        for request in (whole[:-3], whole, whole[:40]):
            with connected(served) as connection:
                connection.sendall(request)
        assert served.client().get("/v1/jobs").revision is not None
    assert caplog.records == []


def test_an_offer_of_http_2_does_not_cost_the_body(served: ServedNode) -> None:
    """Java's client makes one with its first request, whatever that is; httptools then reads no
    body. Nor does it look at a repeated Transfer-Encoding, in which a request could hide."""
    offer = {"Connection": "Upgrade, HTTP2-Settings", "Upgrade": "h2c", "HTTP2_Settings": "AAMAAA"}
    chunked = {"Content_Length": "", "Transfer_Encoding": "chunked"}
    token = served.token()
    with connected(served) as connection:
        for _ in range(2):
            connection.sendall(put(token, "web", **offer))
            assert answer(connection)[0] == 200
            body = b'c\r\n{"spec": {}}\r\n0\r\n\r\n'
            connection.sendall(put(token, "web", body, **offer, **chunked))
            assert answer(connection)[0] == 200
        chunked["Transfer_Encoding"] += "\r\nTransfer-Encoding: identity"
        connection.sendall(put(token, "hidden", body, **offer, **chunked))
        assert answer(connection)[0] == 400
    assert [job.name for job in served.node.jobs.list()] == ["web"]


def test_a_trailer_says_nothing_about_the_next_request(served: ServedNode) -> None:
    """Behind a proxy that may be somebody else's, who would ask with this one's token."""
    head = put(served.token(), "web", b"", Content_Length="", Transfer_Encoding="chunked")
    trailer = f"Authorization: Bearer {served.node.acl.put_token('other', ['test']).text}\r\n"
    with connected(served) as connection:
        connection.sendall(head + b'c\r\n{"spec": {}}\r\n0\r\n' + trailer.encode() + b"\r\n")
        assert answer(connection)[0] == 200
        connection.sendall(b"GET /v1/jobs HTTP/1.1\r\n\r\n")
        assert answer(connection)[0] == 401


@pytest.mark.parametrize("line", [b"X: " + b"x" * 100 + b"\r\n", b"x"])
def test_trailers_without_end_are_refused(served: ServedNode, line: bytes) -> None:
    """As many headers are: they stay in memory."""
    head = put(served.token(), "web", b"", Content_Length="", Transfer_Encoding="chunked")
    with connected(served) as connection:
        connection.sendall(head + b'c\r\n{"spec": {}}\r\n0\r\nX: ')
        with suppress(BrokenPipeError, ConnectionResetError):
            for _ in range(200):
                connection.sendall(line * (100_000 // len(line)))
            pytest.fail("twenty megabytes of trailers were read")


def test_nothing_is_done_behind_the_last_answer(served: ServedNode) -> None:
    """Who reads that the connection ends sends the rest again (RFC 9112, 9.6)."""
    token = served.token()
    long = put(token, "web", b"", Content_Length="", Transfer_Encoding="chunked")
    long += b"%x\r\n%b\r\n0\r\n\r\n" % (300_000, bytes(300_000))
    with connected(served) as connection:
        connection.sendall(long + put(token, "late"))
        assert answer(connection)[0] == 413
        assert connection.recv(1) == b""
    assert served.node.jobs.list() == []


def test_every_answer_has_a_date(served: ServedNode) -> None:
    """Clients tell from it how far their clocks are off (RFC 9110, 6.6.1)."""
    connection = HTTPConnection(served.address, timeout=LONG_S)
    connection.request("GET", "/livez")
    told = connection.getresponse().headers["Date"]
    connection.close()
    assert abs(parsedate_to_datetime(told).timestamp() - time.time()) < 60
