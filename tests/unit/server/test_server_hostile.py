"""Requests that are no HTTP, or lie about their body: a clear answer, and nothing in the log."""

from __future__ import annotations

import gzip
import http.client
import json
import logging
import socket
from hashlib import sha256

import pytest

from heroctl_core.errors import CommandRejected
from heroctl_core.server.http.dispatcher import TracebackRedactionFilter
from tests.harness.memory_node import ServedNode

HEAD = b"PUT /v1/secrets/db HTTP/1.1\r\nHost: x\r\nContent-Type: application/json\r\n"


def answer(served: ServedNode, request: bytes) -> bytes:
    """The first bytes of what the node says to bytes on a connection that then stays open."""
    host, port = served.address.split(":")
    with socket.create_connection((host, int(port)), timeout=10) as connection:
        connection.sendall(request)
        return connection.recv(65536)


@pytest.mark.parametrize(
    "request_bytes",
    [
        b"GET /v1/jobs HTTP/1.1\r\nHost: x\r\nAuthorization: Bearer heroctl_hunter2\x01\r\n\r\n",
        b"GET /v1/jobs HTTP/1.1\r\nHost: x\r\nAuthorization : Bearer heroctl_hunter2\r\n\r\n",
        HEAD + b"Authorization: Bearer TOKEN\r\n"
        b'Transfer-Encoding: chunked\r\n\r\n{"value": "hunter2"}\r\n',
        b"GET http://[hunter2/ HTTP/1.1\r\nHost: x\r\n\r\n",
    ],
)
def test_what_cannot_be_parsed_is_not_logged(
    served: ServedNode, caplog: pytest.LogCaptureFixture, request_bytes: bytes
) -> None:
    """The log says that there was such a request, and not what was in it: a token, a secret."""
    request_bytes = request_bytes.replace(b"TOKEN", served.token().encode())
    with caplog.at_level(logging.DEBUG):
        assert b" 400 " in answer(served, request_bytes)
    written = logging.Formatter().format
    lines = [written(record) for record in caplog.records if record.name == "heroctl.api.http"]
    assert len(lines) == 1 and "a request that is not valid HTTP/1.1" in lines[0]
    levels = {record.levelname for record in caplog.records if record.name == "heroctl.api.http"}
    assert levels == {"INFO"}  # or anybody could fill the log of errors
    assert "hunter2" not in "".join(written(record) for record in caplog.records)
    assert "\n" not in lines[0]


def test_a_connection_that_ends_is_not_logged() -> None:
    """A client that hangs up is its own matter; other errors are told by kind and place."""
    told = []
    for error in (ConnectionResetError("hunter2"), ValueError("hunter2")):
        try:
            raise error
        except (ConnectionError, ValueError) as caught:
            record = logging.LogRecord(
                "x", logging.ERROR, "", 0, "Unhandled", (), (type(caught), caught, None)
            )
        told.append((TracebackRedactionFilter().filter(record), record.getMessage()))
    assert [kept for kept, _ in told] == [False, True]
    assert told[1][1].startswith("Unhandled: ValueError at test_server_hostile.py:")
    assert "hunter2" not in told[1][1]


@pytest.mark.parametrize("encoding", ["gzip", "deflate", "x"])
def test_an_encoded_body_is_refused(served: ServedNode, encoding: str) -> None:
    """Nobody sends bodies so; one that is not what it says was a plain 500 once."""
    connection = http.client.HTTPConnection(served.address, timeout=10)
    headers = {"Content-Type": "application/json", "Content-Encoding": encoding}
    headers["Authorization"] = f"Bearer {served.token()}"
    connection.request("PUT", "/v1/jobs/web", body=b'{"spec": {}}', headers=headers)
    response = connection.getresponse()
    said = response.read()
    connection.close()
    expected = f"application/json with encoding {encoding}".encode()
    assert (response.status, expected in said) == (415, True)


def test_nothing_is_unpacked_on_the_way(served: ServedNode) -> None:
    """The library did so for everybody, before it was clear who calls: a megabyte that unpacks to a
    gigabyte kept the node busy for three seconds. An archive arrives as it was sent."""
    sent = gzip.compress(bytes(1000))
    connection = http.client.HTTPConnection(served.address, timeout=10)
    headers = {"Authorization": f"Bearer {served.token()}", "Content-Encoding": "gzip"}
    connection.request("POST", "/v1/snapshot?confirm_cluster=x", body=sent, headers=headers)
    said = json.loads(connection.getresponse().read())
    connection.close()
    assert said["sha256"] == sha256(sent).hexdigest(), said


def test_a_client_that_waits_for_a_word_gets_it(served: ServedNode) -> None:
    """Before it sends its body; or the refusal, when it need not send it."""
    host, port = served.address.split(":")
    head = HEAD + f"Authorization: Bearer {served.token()}\r\nExpect: 100-continue\r\n".encode()
    with socket.create_connection((host, int(port)), timeout=10) as connection:
        connection.sendall(head + b"Content-Length: 14\r\n\r\n")
        assert connection.recv(65536) == b"HTTP/1.1 100 Continue\r\n\r\n"
        connection.sendall(b'{"value": "x"}')
        assert connection.recv(65536).startswith(b"HTTP/1.1 200 ")
    assert answer(served, head + b"Content-Length: 99999999\r\n\r\n").startswith(b"HTTP/1.1 413 ")


def test_a_body_that_says_it_is_too_long_is_refused_at_once(served: ServedNode) -> None:
    """The answer comes before the body does."""
    head = HEAD + f"Authorization: Bearer {served.token()}\r\n".encode()
    said = answer(served, head + b"Content-Length: 99999999999\r\n\r\n{")
    assert said.startswith(b"HTTP/1.1 413 ") and b"has 99999999999 bytes" in said


def test_a_token_that_goes_while_the_body_comes_writes_nothing(served: ServedNode) -> None:
    """Whoever holds a request open keeps no right by it."""
    host, port = served.address.split(":")
    head = HEAD + f"Authorization: Bearer {served.token()}\r\nExpect: 100-continue\r\n".encode()
    with socket.create_connection((host, int(port)), timeout=10) as connection:
        connection.sendall(head + b"Content-Length: 14\r\n\r\n")
        assert connection.recv(65536).startswith(b"HTTP/1.1 100 ")
        served.node.acl.delete_token("test")
        connection.sendall(b'{"value": "x"}')
        assert connection.recv(65536).startswith(b"HTTP/1.1 401 ")
    assert served.node.secrets.list() == []


def test_a_token_that_goes_while_an_archive_comes_restores_nothing(served: ServedNode) -> None:
    """An upload may take hours, and who held one open could replace the cluster's state after the
    token was revoked."""
    host, port = served.address.split(":")
    head = f"POST /v1/snapshot HTTP/1.1\r\nHost: x\r\nAuthorization: Bearer {served.token()}\r\n"
    with socket.create_connection((host, int(port)), timeout=10) as connection:
        connection.sendall(f"{head}Expect: 100-continue\r\nContent-Length: 1\r\n\r\n".encode())
        assert connection.recv(65536).startswith(b"HTTP/1.1 100 ")
        served.node.acl.delete_token("test")
        connection.sendall(b"x")
        assert connection.recv(65536).startswith(b"HTTP/1.1 401 ")
    assert served.node.lifecycle.reports == []


def test_what_is_no_http_does_not_learn_what_runs_here(served: ServedNode) -> None:
    """Neither the library nor its version."""
    said = answer(served, b"GET / HTTP/1.1\r\n : \r\n\r\n")
    assert b" 400 " in said and b"Server: heroctl\r\n" in said


def test_a_secret_that_may_not_be_written_changes_nothing(served: ServedNode) -> None:
    """Not even the keyring, which the first secret makes."""
    token = served.token({"resource": "job", "name": "*", "actions": ["*"]})
    with pytest.raises(CommandRejected, match="may not write secret db"):
        served.client(token).write("PUT", "/v1/secrets/db", {"value": "x"})
    assert served.node.replicator.machine.count("keyring") == 0
