"""Tests for the client against misbehaving nodes."""

from __future__ import annotations

import io
import socket
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from heroctl_cli.cluster.connection import connect_to_first_reachable
from heroctl_core import Client, build_path, errors
from heroctl_core.client.blocking import endpoints
from heroctl_core.client.retry import RetryState
from heroctl_core.client.wire import _map_reasons_to_error_classes, with_query
from heroctl_core.errors import (
    CommandRejected,
    Damaged,
    FileFault,
    HeroctlError,
    OutcomeUnknown,
    Unreachable,
    UsageError,
)
from heroctl_core.node.opening import BackupArgumentError
from tests.harness.polling import DEADLINE_S
from tests.harness.servers.scripted_node import OK, ScriptedNode, build_problem_response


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


def key_of(request: bytes) -> bytes:
    """Return the Idempotency-Key of a request."""
    return request.split(b"Idempotency-Key: ")[1].split(b"\r\n")[0]


def test_lost_response_is_retried_with_the_same_id(
    node: Callable[..., ScriptedNode],
) -> None:
    server = node(None, OK)
    assert Client(server.address, fail_fast=True).request("PUT", "/v1/jobs/a", body={}).body == {
        "revision": 1
    }
    first, second = server.requests
    assert key_of(first) == key_of(second)


def test_response_lost_twice_is_an_unknown_outcome(node: Callable[..., ScriptedNode]) -> None:
    server = node(None, None)
    with pytest.raises(OutcomeUnknown, match="request id") as caught:
        Client(server.address, fail_fast=True).request("PUT", "/v1/jobs/a", body={})
    assert "retry with the same request id" in str(caught.value.hint)
    assert "is this the Raft port?" in str(caught.value.hint)


def test_node_dying_after_the_first_attempt_is_an_unknown_outcome(
    node: Callable[..., ScriptedNode],
) -> None:
    server = node(None)
    with pytest.raises(OutcomeUnknown):
        Client(server.address, fail_fast=True).request("DELETE", "/v1/jobs/a")


def test_non_retryable_write_is_sent_once(node: Callable[..., ScriptedNode]) -> None:
    """A second answer could not show the secret of a new token."""
    server = node(None, OK)
    with pytest.raises(OutcomeUnknown):
        Client(server.address, fail_fast=True).request("POST", "/v1/acl/bootstrap", body={})
    assert len(server.requests) == 1


def test_read_without_a_response_is_unreachable(node: Callable[..., ScriptedNode]) -> None:
    server = node(None, None)
    with pytest.raises(Unreachable) as caught:
        Client(server.address, fail_fast=True).get("/v1/jobs")
    assert "is this the Raft port?" in str(caught.value.hint)
    assert len(server.requests) == 2


def test_silent_node_times_out(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(RetryState, "connect_timeout_s", lambda *_: DEADLINE_S)
    listener = socket.create_server(("127.0.0.1", 0))
    with listener:
        address = f"127.0.0.1:{listener.getsockname()[1]}"
        with pytest.raises(OutcomeUnknown):
            Client(address, fail_fast=True).within(0.05).request("PUT", "/v1/jobs/a", body={})
        with pytest.raises(Unreachable):
            Client(address, fail_fast=True).within(0.05).get("/v1/jobs")


@pytest.mark.parametrize(
    ("reason", "kind"),
    [
        ("read_only", errors.ReadOnly),
        ("no_leader", errors.NoLeader),
        ("overloaded", errors.Overloaded),
        ("outcome_unknown", errors.OutcomeUnknown),
        ("refused", errors.RecoveryError),
        ("wrong_key", errors.WrongKey),
        ("damaged", errors.Damaged),
        ("busy", errors.Busy),
        ("not_found", errors.NotFound),
        ("conflict", errors.Conflict),
        ("request_expired", errors.CommandRejected),
    ],
)
def test_problem_document_becomes_its_error_class(
    node: Callable[..., ScriptedNode], reason: str, kind: type[HeroctlError]
) -> None:
    server = node(
        build_problem_response(409, reason=reason, detail="chunk 7 of 12", hint="do this")
    )
    with pytest.raises(kind) as caught:
        Client(server.address, fail_fast=True).get("/v1/jobs/a")
    error = caught.value
    assert (error.reason, error.message, error.hint) == (reason, "chunk 7 of 12", "do this")


def test_unknown_reason_keeps_its_exit_code(node: Callable[..., ScriptedNode]) -> None:
    server = node(build_problem_response(409, reason="paused", exit_code=9))
    with pytest.raises(HeroctlError) as caught:
        Client(server.address, fail_fast=True).get("/v1/jobs")
    assert (caught.value.reason, caught.value.exit_code) == ("paused", 9)


@pytest.mark.parametrize("body", [b"<html>", b"[1]", b'{"reason": "x"}', b""])
def test_other_error_response_reports_its_status(
    node: Callable[..., ScriptedNode], body: bytes
) -> None:
    head = f"HTTP/1.1 502 Bad Gateway\r\nContent-Length: {len(body)}\r\n\r\n"
    server = node(head.encode() + body)
    with pytest.raises(HeroctlError, match="502 Bad Gateway"):
        Client(server.address, fail_fast=True).get("/v1/jobs")


@pytest.mark.parametrize("script", [None, b"220 mail ready\r\n"])
def test_download_without_a_response_is_unreachable(
    node: Callable[..., ScriptedNode], script: bytes | None
) -> None:
    server = node(script)
    with pytest.raises(Unreachable, match=server.address):
        Client(server.address, fail_fast=True).download("/v1/snapshot", None, io.BytesIO())


def test_truncated_download_is_damaged(node: Callable[..., ScriptedNode]) -> None:
    server = node(b"HTTP/1.1 200 OK\r\nContent-Length: 1000\r\n\r\n" + b"x" * 500)
    with pytest.raises(Damaged, match="500 of 1000 bytes"):
        Client(server.address, fail_fast=True).download("/v1/snapshot", None, io.BytesIO())


def test_download_without_a_digest_is_refused(node: Callable[..., ScriptedNode]) -> None:
    server = node(b"HTTP/1.1 200 OK\r\nContent-Length: 3\r\n\r\nabc")
    with pytest.raises(Damaged, match="the node reported none"):
        Client(server.address, fail_fast=True).download("/v1/snapshot", None, io.BytesIO())


def test_upload_without_a_response_is_unknown_and_not_retried(
    node: Callable[..., ScriptedNode],
) -> None:
    server = node(None, OK)
    with pytest.raises(OutcomeUnknown):
        Client(server.address, fail_fast=True).upload(
            "/v1/restore", {}, io.BytesIO(b"x" * 100), 100
        )
    assert len(server.requests) == 1


def test_unreadable_upload_source_is_a_file_error(
    node: Callable[..., ScriptedNode],
) -> None:
    server = node(b"HTTP/1.1 100 Continue\r\n\r\n")
    broken = "/proc/self/mem"  # Nothing is mapped at offset 0.
    with (
        Path(broken).open("rb", buffering=0) as source,
        pytest.raises(FileFault, match=f"{broken}: input/output error"),
    ):
        Client(server.address, fail_fast=True).upload("/v1/restore", {}, source, 100)


def test_upload_proceeds_without_100_continue(monkeypatch: pytest.MonkeyPatch) -> None:
    """A proxy may wait for the body instead of responding."""
    monkeypatch.setattr(endpoints, "TRANSFER_TIMEOUT_S", 5.0)
    monkeypatch.setattr(endpoints, "CONTINUE_TIMEOUT_S", 0.01)
    with socket.create_server(("127.0.0.1", 0)) as listener, ThreadPoolExecutor(1) as pool:
        address = f"127.0.0.1:{listener.getsockname()[1]}"
        answer = pool.submit(
            Client(address, fail_fast=True).upload, "/v1/restore", {}, io.BytesIO(b"x" * 9), 9
        )
        connection, _ = listener.accept()
        connection.settimeout(DEADLINE_S)
        with connection, connection.makefile("rb") as came:
            while came.readline() != b"\r\n":
                pass
            assert came.read(9) == b"x" * 9
            connection.sendall(OK)
            assert answer.result().body == {"revision": 1}


def test_first_reachable_node_is_used(node: Callable[..., ScriptedNode]) -> None:
    server = node(OK)
    client = connect_to_first_reachable(["127.0.0.1:1", "unix:/none", server.address])
    assert client.get("/v1/jobs").body == {"revision": 1}
    with pytest.raises(Unreachable, match=r"127\.0\.0\.1:1.*unix:/none") as caught:
        connect_to_first_reachable(["127.0.0.1:1", "unix:/none"])
    assert caught.value.exit_code == 3 and caught.value.hint


def test_tls_handshake_timeout_omits_the_c_source_location(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("heroctl_core.client.retry.LAST_NODE_CONNECT_TIMEOUT_S", 0.1)
    with socket.create_server(("127.0.0.1", 0)) as listener:
        address = f"https://127.0.0.1:{listener.getsockname()[1]}"
        with pytest.raises(Unreachable, match=f"at {address}: the handshake operation timed out"):
            connect_to_first_reachable([address])


def test_non_loopback_address_needs_tls() -> None:
    """A token must not cross a network in clear text."""
    with pytest.raises(UsageError, match="needs TLS"):
        Client("192.0.2.1:7100", token="x", fail_fast=True)


def test_invalid_host_name_is_rejected() -> None:
    for host in ("node..example", "n" * 64):
        with pytest.raises(UsageError, match="each part of a host name needs 1 to 63"):
            Client(f"https://{host}:7100", fail_fast=True)


def test_paths_and_queries_are_quoted() -> None:
    assert build_path("jobs", "a/b c?") == "/v1/jobs/a%2Fb%20c%3F"
    assert with_query("/x", {"a": None, "b": True, "c": "d&e"}) == "/x?b=1&c=d%26e"
    assert with_query("/x", {"a": None}) == "/x"


def test_every_reason_has_one_class() -> None:
    seen: dict[str, type[HeroctlError]] = {}
    waiting = list(HeroctlError.__subclasses__())
    while waiting:
        kind = waiting.pop()
        waiting += kind.__subclasses__()
        if kind in (errors.PermissionMissing, BackupArgumentError):
            # These inherit their reason, which must still stand for their base class.
            assert _map_reasons_to_error_classes()[kind.reason] is kind.__bases__[0]
        elif not issubclass(kind, CommandRejected):
            assert kind.reason not in seen, (kind, seen.get(kind.reason))
            seen[kind.reason] = kind
    assert not set(errors.REJECT_REASONS) & set(seen)


@pytest.mark.parametrize("token", ["heroctl_a\nb", "heroctl_a\x01", "heroctl_\u00e9"])
def test_invalid_token_is_rejected_without_echoing_it(token: str) -> None:
    with pytest.raises(UsageError, match="not one line of ASCII") as caught:
        Client("127.0.0.1:7100", token=token, fail_fast=True)
    assert "heroctl_" not in str(caught.value)


def test_name_that_is_not_utf8_is_rejected() -> None:
    with pytest.raises(UsageError, match="is not UTF-8"):
        build_path("jobs", "web\udcff")
    with pytest.raises(UsageError, match="is not UTF-8"):
        with_query("/v1/jobs", {"prefix": "web\udcff"})
