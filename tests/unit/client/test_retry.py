"""Retry and failover decisions, and the error that the caller finally gets."""

from __future__ import annotations

from dataclasses import replace
from itertools import product
from typing import TypeVar

import pytest

from heroctl_core.client.batches import AttemptFailure
from heroctl_core.client.dialing import LookupPending, NodeAddress
from heroctl_core.client.response_parser import ResponseHead
from heroctl_core.client.retry import REQUEST_TIMEOUT_S, NodeSelector, ResponseOverdue, RetryState
from heroctl_core.client.wire import (
    ClientRequest,
    ConnectFailed,
    ForeignResponse,
    ResponseLost,
    build_call,
)
from heroctl_core.errors import (
    CommandRejected,
    HeroctlError,
    NodeFault,
    NoLeader,
    NotApplied,
    OutcomeUnknown,
    Overloaded,
    Unreachable,
)

E = TypeVar("E", bound=Exception)

A, B, C = (NodeAddress(f"https://{name}:7100") for name in "abc")
READ = build_call("GET", "/v1/jobs")
WRITE = build_call("PUT", "/v1/jobs/web", body={})
ONCE = build_call("POST", "/v1/acl/reset")
STATUS = build_call("GET", "/v1/status")
LISTING = build_call("GET", "/v1/backup/archives")


def start_call(call: ClientRequest, *targets: NodeAddress) -> tuple[RetryState, NodeSelector]:
    """Return the retry state and node selector of a call that starts at time 0."""
    nodes = NodeSelector(targets or (A, B, C))
    nodes.order.sort(key=lambda node: node.text)
    return RetryState(call, nodes, REQUEST_TIMEOUT_S), nodes


def timed_out(error: E) -> E:
    """Mark `error` as caused by a timeout and return it."""
    error.__cause__ = TimeoutError()
    return error


def connect_failure() -> ConnectFailed:
    return ConnectFailed(Unreachable("nobody"))


def test_client_sticks_to_a_working_node() -> None:
    """A failed node is skipped for about a second and then becomes the last choice."""
    retry, nodes = start_call(READ)
    assert retry.next_node(0) == A
    assert retry.handle_connect_failure(A, connect_failure(), 0) == 0
    assert retry.next_node(0) == B == nodes.choose(0.5) == nodes.choose(2)
    nodes.mark_failed(B, 2)
    nodes.mark_failed(C, 2)
    assert nodes.choose(2.5) == A
    for node in (A, B, C):
        nodes.mark_failed(node, 3)
    assert nodes.choose(3) in (A, B, C)


def test_response_timeout_doubles_until_the_deadline() -> None:
    retry, _ = start_call(READ)
    waited = []
    now_s = 0.0
    with pytest.raises(Unreachable, match=r"https://a:7100 did not respond: hangs; .*b:.*c:"):
        while True:
            node = retry.next_node(now_s)
            waited.append(retry.first_byte_timeout_s(now_s))
            now_s += waited[-1]
            now_s += retry.handle_lost_response(node, timed_out(ResponseLost("hangs")), now_s)
    assert waited[:3] == [1, 2, 4]
    assert now_s == pytest.approx(REQUEST_TIMEOUT_S, abs=1.1)


def test_connect_timeout_doubles_until_the_deadline() -> None:
    """One second is too short for the handshake of a busy or distant node."""
    retry, _ = start_call(WRITE, A)
    timeouts = []
    for now_s in range(4):
        timeouts.append(retry.connect_timeout_s(now_s))
        retry.handle_connect_failure(retry.next_node(now_s), timed_out(connect_failure()), now_s)
    assert timeouts == [1, 2, 4, 8]
    assert retry.connect_timeout_s(REQUEST_TIMEOUT_S - 1) == 1


def test_refused_or_reset_connection_does_not_raise_timeouts() -> None:
    retry, _ = start_call(READ)
    retry.handle_connect_failure(retry.next_node(0), connect_failure(), 0)
    retry.handle_lost_response(retry.next_node(0), ResponseLost("reset"), 0)
    assert retry.first_byte_timeout_s(0) == retry.connect_timeout_s(0) == 1


def test_unreachable_error_explains_how_to_set_the_address() -> None:
    retry, _ = start_call(READ, A)
    with pytest.raises(Unreachable) as caught:
        retry.handle_connect_failure(
            retry.next_node(REQUEST_TIMEOUT_S), connect_failure(), REQUEST_TIMEOUT_S
        )
    assert caught.value.hint is not None and "HEROCTL_ADDR" in caught.value.hint


@pytest.mark.parametrize("error", [NoLeader("none"), NodeFault("stopped"), OutcomeUnknown("late")])
def test_transient_error_is_retried_with_jittered_backoff(error: HeroctlError) -> None:
    retry, _ = start_call(WRITE)
    pauses = [retry.handle_error_response(retry.next_node(0), error, 0) for _ in range(8)]
    assert 0.05 <= pauses[0] <= 0.1
    assert all(0.05 <= pause <= 1 for pause in pauses)


def test_retry_after_is_honored_on_the_same_node() -> None:
    """A delay beyond the deadline ends the call."""
    retry, nodes = start_call(WRITE)
    busy = Overloaded("slow down")
    busy.retry_after_s = 3
    assert 3 < retry.handle_error_response(A, busy, 0) <= 3.1
    assert nodes.choose(0) == A
    with pytest.raises(Overloaded):
        retry.handle_error_response(A, busy, REQUEST_TIMEOUT_S - 2)


def test_rejection_is_not_retried() -> None:
    retry, _ = start_call(WRITE)
    with pytest.raises(CommandRejected, match="no"):
        retry.handle_error_response(A, CommandRejected("denied", "no"), 0)


def test_write_with_a_lost_response_ends_as_outcome_unknown() -> None:
    retry, _ = start_call(WRITE)
    assert retry.handle_lost_response(retry.next_node(0), ResponseLost("hangs"), 0) == 0
    with pytest.raises(OutcomeUnknown, match="request id") as caught:
        retry.handle_error_response(retry.next_node(0), NotApplied("no quorum"), REQUEST_TIMEOUT_S)
    assert caught.value.request_id == WRITE.request_id


def test_denial_after_a_lost_response_is_outcome_unknown() -> None:
    """The denial applies only to the second attempt."""
    retry, _ = start_call(WRITE)
    retry.handle_lost_response(retry.next_node(0), ResponseLost("hangs"), 0)
    with pytest.raises(OutcomeUnknown, match="expired, request id"):
        retry.handle_error_response(
            retry.next_node(0), CommandRejected("denied", "the token expired"), 0
        )


def test_non_idempotent_call_is_retried_only_if_it_had_no_effect() -> None:
    retry, _ = start_call(ONCE)
    assert retry.first_byte_timeout_s(2) == REQUEST_TIMEOUT_S - 2
    assert retry.handle_connect_failure(A, connect_failure(), 0) == 0
    assert retry.handle_error_response(retry.next_node(0), NoLeader("none"), 0) > 0
    with pytest.raises(OutcomeUnknown) as caught:
        retry.handle_lost_response(retry.next_node(0), ResponseLost("reset"), 0)
    assert "twice" not in str(caught.value.hint)


def test_node_local_call_does_not_fail_over_once_sent() -> None:
    retry, nodes = start_call(STATUS)
    retry.handle_connect_failure(retry.next_node(0), connect_failure(), 0)
    assert retry.next_node(0) == B
    nodes.mark_failed(B, 0)
    assert retry.next_node(0) == B
    with pytest.raises(Unreachable, match="b:7100"):
        retry.handle_lost_response(B, ResponseLost("hangs"), 0)


def test_closed_idle_connection_does_not_mark_the_node_failed() -> None:
    retry, _ = start_call(READ)
    assert (
        retry.handle_lost_response(retry.next_node(0), ResponseLost("closed", is_old=True), 0) == 0
    )
    assert retry.next_node(0) == A


def test_parked_poll_ends_as_soon_as_its_node_has_died() -> None:
    """Its waiters must report through another node before they miss their turns."""
    poll = replace(build_call("POST", "/v1/lock-turns", body={}), may_repeat=True, is_bound=True)
    retry, _ = start_call(poll, A, B)
    retry.handle_lost_response(retry.next_node(0), ResponseLost("closed", is_old=True), 0)
    with pytest.raises(OutcomeUnknown, match="refused"):
        retry.handle_connect_failure(retry.next_node(0), ConnectFailed(Unreachable("refused")), 0)


def test_permanent_failure_at_all_nodes_ends_the_call() -> None:
    """Waiting does not fix a wrong certificate, for example."""
    retry, _ = start_call(READ, A, B)
    retry.handle_connect_failure(A, ConnectFailed(Unreachable("refused a"), is_lasting=True), 0)
    with pytest.raises(Unreachable, match="refused a; refused b"):
        retry.handle_connect_failure(B, ConnectFailed(Unreachable("refused b"), is_lasting=True), 0)


def test_last_usable_node_is_retried_with_backoff() -> None:
    retry, _ = start_call(READ, A, B)
    retry.handle_connect_failure(A, ConnectFailed(Unreachable("refused"), is_lasting=True), 0)
    assert retry.handle_connect_failure(B, connect_failure(), 5) > 0


def test_lost_write_does_not_fail_over_to_a_unix_socket() -> None:
    """The socket authenticates as another caller, whose request ids are separate."""
    retry, _ = start_call(WRITE, NodeAddress("https://a:7100"), NodeAddress("unix:/run/x.sock"))
    retry.handle_lost_response(retry.next_node(0), ResponseLost("hangs"), 0)
    assert retry.next_node(0) == NodeAddress("https://a:7100")


def test_interactive_call_tries_each_node_once() -> None:
    """Only a reset connection is retried. The next call starts at the node that responded."""
    nodes = NodeSelector([A, B], is_shuffled=False)
    retry = RetryState(READ, nodes, REQUEST_TIMEOUT_S, is_patient=False)
    reset = ResponseLost("reset")
    reset.__cause__ = ConnectionResetError()
    assert [retry.next_node(0), retry.handle_lost_response(A, reset, 0), retry.next_node(0)] == [
        A,
        0,
        A,
    ]
    assert [retry.handle_lost_response(A, reset, 0), retry.next_node(0)] == [0, B]
    assert retry.first_byte_timeout_s(0) == REQUEST_TIMEOUT_S  # No other node is left.
    assert retry.connect_timeout_s(0) == 5
    with pytest.raises(NoLeader):
        retry.handle_error_response(B, NoLeader("none"), 0)
    assert nodes.choose(0) == B


def test_interactive_node_local_call_does_not_fail_over() -> None:
    retry = RetryState(
        STATUS, NodeSelector([A, B], is_shuffled=False), REQUEST_TIMEOUT_S, is_patient=False
    )
    with pytest.raises(Unreachable, match="a:7100"):
        retry.handle_lost_response(retry.next_node(0), ResponseLost("hangs"), 0)


def test_interactive_call_returns_to_a_slow_handshake_if_the_other_nodes_are_down() -> None:
    """Otherwise a second address would make a distant node unreachable."""
    nodes = NodeSelector([A, B], is_shuffled=False)
    retry = RetryState(READ, nodes, REQUEST_TIMEOUT_S, is_patient=False)
    retry.handle_connect_failure(retry.next_node(0), timed_out(connect_failure()), 1)
    retry.handle_connect_failure(retry.next_node(1), connect_failure(), 1)
    assert (retry.next_node(1), retry.connect_timeout_s(1)) == (A, 5)
    with pytest.raises(Unreachable):
        retry.handle_connect_failure(A, timed_out(connect_failure()), 6)


def test_only_node_is_redialed_once_and_only_if_that_can_help() -> None:
    for call, node in ((ONCE, A), (LISTING, A), (READ, NodeAddress("unix:/run/x.sock"))):
        retry, _ = start_call(call, node)
        retry.next_node(0)
        assert retry.first_byte_timeout_s(0, is_reused=True) == REQUEST_TIMEOUT_S
    retry, _ = start_call(WRITE, A)
    retry.next_node(0)
    assert retry.first_byte_timeout_s(0) == REQUEST_TIMEOUT_S
    assert retry.first_byte_timeout_s(0, is_reused=True) == 6
    assert retry.handle_lost_response(A, timed_out(ResponseOverdue("silent")), 6) == 0
    assert retry.first_byte_timeout_s(6, is_reused=True) == REQUEST_TIMEOUT_S - 6


@pytest.mark.parametrize("is_patient", [True, False])
@pytest.mark.parametrize("targets", [[A], [A, B, C]])
def test_no_failure_after_an_overdue_write_says_that_nothing_was_written(
    targets: list[NodeAddress], *, is_patient: bool
) -> None:
    pending = connect_failure()
    pending.__cause__ = LookupPending()
    failures: list[AttemptFailure] = [
        *(pending, connect_failure(), timed_out(connect_failure()), ResponseLost("reset")),
        *(NoLeader("none"), Overloaded("busy"), NodeFault("stopped"), Unreachable("no leader")),
        *(ForeignResponse(ResponseHead(status, {})) for status in (403, 413, 502)),
    ]
    for sequence in product(failures, repeat=2):
        retry = RetryState(WRITE, NodeSelector(targets), 5, is_patient=is_patient)
        with pytest.raises(OutcomeUnknown):
            for now_s, failure in enumerate([ResponseOverdue("silent"), *sequence * 3]):
                retry.handle_failure(retry.next_node(now_s), failure, now_s)
