"""The client against nodes that misbehave: what is lost, what is repeated, what is refused."""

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
from heroctl_core.client.wire import with_query
from heroctl_core.errors import (
    CommandRejected,
    Damaged,
    FileFault,
    HeroctlError,
    OutcomeUnknown,
    Unreachable,
    UsageError,
)
from tests.harness.scripted_node import OK, ScriptedNode, build_problem_response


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


def key_of(request: bytes) -> bytes:
    """The Idempotency-Key of a request."""
    return request.split(b"Idempotency-Key: ")[1].split(b"\r\n")[0]


def test_a_lost_answer_is_asked_for_once_more_with_the_same_id(
    node: Callable[..., ScriptedNode],
) -> None:
    """The node then tells the first outcome again: no second effect, no error."""
    there = node(None, OK)
    assert Client(there.address, fail_fast=True).request("PUT", "/v1/jobs/a", body={}).body == {
        "revision": 1
    }
    first, second = there.requests
    assert key_of(first) == key_of(second)


def test_an_answer_that_is_lost_twice_is_unknown(node: Callable[..., ScriptedNode]) -> None:
    """Nobody knows whether it was applied: never reported as failed."""
    there = node(None, None)
    with pytest.raises(OutcomeUnknown, match="request id") as caught:
        Client(there.address, fail_fast=True).request("PUT", "/v1/jobs/a", body={})
    assert "retry with the same request id" in str(caught.value.hint)
    assert "is this the Raft port?" in str(caught.value.hint)


def test_a_node_that_dies_after_the_first_try_leaves_the_outcome_unknown(
    node: Callable[..., ScriptedNode],
) -> None:
    """The second try finds nobody; but the first may have been applied."""
    there = node(None)
    with pytest.raises(OutcomeUnknown):
        Client(there.address, fail_fast=True).request("DELETE", "/v1/jobs/a")


def test_a_write_that_must_not_be_repeated_is_not(node: Callable[..., ScriptedNode]) -> None:
    """A second answer could not show the secret of a new token."""
    there = node(None, OK)
    with pytest.raises(OutcomeUnknown):
        Client(there.address, fail_fast=True).request("POST", "/v1/acl/bootstrap", body={})
    assert len(there.requests) == 1


def test_a_read_without_an_answer_is_unreachable(node: Callable[..., ScriptedNode]) -> None:
    """After one more try; reading has no effect to be unsure about."""
    there = node(None, None)
    with pytest.raises(Unreachable) as caught:
        Client(there.address, fail_fast=True).get("/v1/jobs")
    assert "is this the Raft port?" in str(caught.value.hint)
    assert len(there.requests) == 2


def test_silence_ends_at_the_deadline(node: Callable[..., ScriptedNode]) -> None:
    """A write that was sent and not answered in time is unknown, and not sent again."""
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
def test_a_problem_document_becomes_the_error_that_it_describes(
    node: Callable[..., ScriptedNode], reason: str, kind: type[HeroctlError]
) -> None:
    """Class, message, hint and exit code are those of the node."""
    there = node(build_problem_response(409, reason=reason, detail="chunk 7 of 12", hint="do this"))
    with pytest.raises(kind) as caught:
        Client(there.address, fail_fast=True).get("/v1/jobs/a")
    error = caught.value
    assert (error.reason, error.message, error.hint) == (reason, "chunk 7 of 12", "do this")


def test_a_reason_of_a_newer_node_keeps_its_exit_code(node: Callable[..., ScriptedNode]) -> None:
    """An older command line passes on what it does not know."""
    there = node(build_problem_response(409, reason="paused", exit_code=9))
    with pytest.raises(HeroctlError) as caught:
        Client(there.address, fail_fast=True).get("/v1/jobs")
    assert (caught.value.reason, caught.value.exit_code) == ("paused", 9)


@pytest.mark.parametrize("body", [b"<html>", b"[1]", b'{"reason": "x"}', b""])
def test_an_error_that_is_no_problem_document_is_an_error(
    node: Callable[..., ScriptedNode], body: bytes
) -> None:
    """Something else listens at that port: its status is told."""
    head = f"HTTP/1.1 502 Bad Gateway\r\nContent-Length: {len(body)}\r\n\r\n"
    there = node(head.encode() + body)
    with pytest.raises(HeroctlError, match="502 Bad Gateway"):
        Client(there.address, fail_fast=True).get("/v1/jobs")


@pytest.mark.parametrize("script", [None, b"220 mail ready\r\n"])
def test_a_download_without_an_answer_is_unreachable(
    node: Callable[..., ScriptedNode], script: bytes | None
) -> None:
    """The node ended while it made the snapshot, or something else listens there."""
    there = node(script)
    with pytest.raises(Unreachable, match=there.address):
        Client(there.address, fail_fast=True).download("/v1/snapshot", None, io.BytesIO())


def test_a_download_that_breaks_off_is_damaged(node: Callable[..., ScriptedNode]) -> None:
    """However many bytes came."""
    there = node(b"HTTP/1.1 200 OK\r\nContent-Length: 1000\r\n\r\n" + b"x" * 500)
    with pytest.raises(Damaged, match="500 of 1000 bytes"):
        Client(there.address, fail_fast=True).download("/v1/snapshot", None, io.BytesIO())


def test_a_download_without_a_digest_is_refused(node: Callable[..., ScriptedNode]) -> None:
    """Nothing proves that it is what the node verified."""
    there = node(b"HTTP/1.1 200 OK\r\nContent-Length: 3\r\n\r\nabc")
    with pytest.raises(Damaged, match="the node reported none"):
        Client(there.address, fail_fast=True).download("/v1/snapshot", None, io.BytesIO())


def test_an_upload_without_an_answer_is_unknown_and_not_repeated(
    node: Callable[..., ScriptedNode],
) -> None:
    """A forced bootstrap may have begun."""
    there = node(None, OK)
    with pytest.raises(OutcomeUnknown):
        Client(there.address, fail_fast=True).upload("/v1/restore", {}, io.BytesIO(b"x" * 100), 100)
    assert len(there.requests) == 1


def test_an_archive_that_cannot_be_read_is_no_fault_of_the_node(
    node: Callable[..., ScriptedNode],
) -> None:
    """Nothing is unknown then: the node never got all of it."""
    there = node(b"HTTP/1.1 100 Continue\r\n\r\n")
    broken = "/proc/self/mem"  # nothing is mapped at its beginning
    with (
        Path(broken).open("rb", buffering=0) as source,
        pytest.raises(FileFault, match=f"{broken}: input/output error"),
    ):
        Client(there.address, fail_fast=True).upload("/v1/restore", {}, source, 100)


def test_an_upload_waits_for_no_word_that_never_comes(monkeypatch: pytest.MonkeyPatch) -> None:
    """A proxy, say, takes the head and waits for the body: neither would ever go on."""
    monkeypatch.setattr(endpoints, "TRANSFER_TIMEOUT_S", 5.0)
    monkeypatch.setattr(endpoints, "CONTINUE_TIMEOUT_S", 0.01)
    with socket.create_server(("127.0.0.1", 0)) as listener, ThreadPoolExecutor(1) as pool:
        address = f"127.0.0.1:{listener.getsockname()[1]}"
        answer = pool.submit(
            Client(address, fail_fast=True).upload, "/v1/restore", {}, io.BytesIO(b"x" * 9), 9
        )
        connection, _ = listener.accept()
        connection.settimeout(5)
        with connection, connection.makefile("rb") as came:
            while came.readline() != b"\r\n":
                pass
            assert came.read(9) == b"x" * 9
            connection.sendall(OK)
            assert answer.result().body == {"revision": 1}


def test_the_first_node_that_answers_is_taken(node: Callable[..., ScriptedNode]) -> None:
    """Several addresses; none: all are named, with a hint."""
    there = node(OK)
    client = connect_to_first_reachable(["127.0.0.1:1", "unix:/none", there.address])
    assert client.get("/v1/jobs").body == {"revision": 1}
    with pytest.raises(Unreachable, match=r"127\.0\.0\.1:1.*unix:/none") as caught:
        connect_to_first_reachable(["127.0.0.1:1", "unix:/none"])
    assert caught.value.exit_code == 3 and caught.value.hint


def test_a_node_that_hangs_is_told_without_lines_of_c(monkeypatch: pytest.MonkeyPatch) -> None:
    """It takes the connection and says nothing: Python tells where in its source that was."""
    monkeypatch.setattr("heroctl_core.client.retry.LAST_NODE_CONNECT_TIMEOUT_S", 0.1)
    with socket.create_server(("127.0.0.1", 0)) as listener:
        address = f"https://127.0.0.1:{listener.getsockname()[1]}"
        with pytest.raises(Unreachable, match=f"at {address}: the handshake operation timed out"):
            connect_to_first_reachable([address])


def test_only_loopback_is_reached_without_tls() -> None:
    """A token must not cross a network in clear text."""
    with pytest.raises(UsageError, match="needs TLS"):
        Client("192.0.2.1:7100", token="x", fail_fast=True)


def test_a_host_that_nobody_can_look_up_is_no_address() -> None:
    """Two dots, or a part that is too long."""
    for host in ("node..example", "n" * 64):
        with pytest.raises(UsageError, match="each part of a host name needs 1 to 63"):
            Client(f"https://{host}:7100", fail_fast=True)


def test_paths_and_queries_are_quoted() -> None:
    """Names may have every character."""
    assert build_path("jobs", "a/b c?") == "/v1/jobs/a%2Fb%20c%3F"
    assert with_query("/x", {"a": None, "b": True, "c": "d&e"}) == "/x?b=1&c=d%26e"
    assert with_query("/x", {"a": None}) == "/x"


def test_every_reason_has_one_class() -> None:
    """So that a problem document has one meaning."""
    seen: dict[str, type[HeroctlError]] = {}
    waiting = list(HeroctlError.__subclasses__())
    while waiting:
        kind = waiting.pop()
        waiting += kind.__subclasses__()
        if not issubclass(kind, CommandRejected):
            assert kind.reason not in seen, (kind, seen.get(kind.reason))
            seen[kind.reason] = kind
    assert not set(errors.REJECT_REASONS) & set(seen)


@pytest.mark.parametrize("token", ["heroctl_a\nb", "heroctl_a\x01", "heroctl_\u00e9"])
def test_a_token_that_no_header_can_hold_is_refused_and_not_repeated(token: str) -> None:
    """A token file with two lines: the error says what is wrong and never shows the token."""
    with pytest.raises(UsageError, match="not one line of ASCII") as caught:
        Client("127.0.0.1:7100", token=token, fail_fast=True)
    assert "heroctl_" not in str(caught.value)


def test_a_name_that_is_no_text_is_refused() -> None:
    """Bytes of a command line that are no UTF-8 never become a path."""
    with pytest.raises(UsageError, match="is not UTF-8"):
        build_path("jobs", "web\udcff")
    with pytest.raises(UsageError, match="is not UTF-8"):
        with_query("/v1/jobs", {"prefix": "web\udcff"})
