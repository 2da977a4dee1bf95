"""Where a call goes next, and what its caller is told in the end."""

from __future__ import annotations

from typing import TypeVar

import pytest

from heroctl_core.client.dialing import NodeAddress
from heroctl_core.client.retry import REQUEST_TIMEOUT_S, NodeSelector, RetryState
from heroctl_core.client.wire import ApiCall, ConnectFailed, ResponseLost, build_call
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
READ, WRITE = build_call("GET", "/v1/jobs"), build_call("PUT", "/v1/jobs/web", body={})
ONCE = build_call("POST", "/v1/acl/reset")
STATUS = build_call("GET", "/v1/status")


def tries_of(call: ApiCall, *targets: NodeAddress) -> tuple[RetryState, NodeSelector]:
    """Those of one call that began at the time 0."""
    nodes = NodeSelector(targets or (A, B, C))
    nodes.order.sort(key=lambda node: node.text)
    return RetryState(call, nodes, REQUEST_TIMEOUT_S), nodes


def late(error: E) -> E:
    """The same, because time was up."""
    error.__cause__ = TimeoutError()
    return error


def gone() -> ConnectFailed:
    return ConnectFailed(Unreachable("nobody"))


def test_a_client_stays_with_the_node_that_answers() -> None:
    """And leaves one that fails alone for about a second, then has it as the last."""
    tries, nodes = tries_of(READ)
    assert tries.next_node(0) == A
    assert tries.handle_connect_failure(A, gone(), 0) == 0
    assert tries.next_node(0) == B == nodes.choose(0.5) == nodes.choose(2)
    nodes.mark_failed(B, 2)
    nodes.mark_failed(C, 2)
    assert nodes.choose(2.5) == A
    for node in (A, B, C):
        nodes.mark_failed(node, 3)
    assert nodes.choose(3) in (A, B, C)


def test_each_try_waits_twice_as_long() -> None:
    """A node that hangs costs a second; all of it ends at the deadline."""
    tries, _ = tries_of(READ)
    waited, now_s = [], 0.0
    with pytest.raises(Unreachable, match=r"https://a:7100 did not respond: hangs; .*b:.*c:"):
        while True:
            node = tries.next_node(now_s)
            waited.append(tries.first_byte_timeout_s(now_s))
            now_s += waited[-1]
            now_s += tries.handle_lost_response(node, late(ResponseLost("hangs")), now_s)
    assert waited[:3] == [1, 2, 4]
    assert now_s == pytest.approx(REQUEST_TIMEOUT_S, abs=1.1)


def test_a_connection_that_takes_its_time_gets_it() -> None:
    """A second is too little for the handshake of a busy or distant node, each time anew."""
    tries, _ = tries_of(WRITE, A)
    given = []
    for now_s in range(4):
        given.append(tries.connect_timeout_s(now_s))
        tries.handle_connect_failure(tries.next_node(now_s), late(gone()), now_s)
    assert given == [1, 2, 4, 8]
    assert tries.connect_timeout_s(REQUEST_TIMEOUT_S - 1) == 1


def test_who_hangs_up_does_not_make_others_slower() -> None:
    """A node that restarts says nothing of how long the next one may hang."""
    tries, _ = tries_of(READ)
    tries.handle_connect_failure(tries.next_node(0), gone(), 0)
    tries.handle_lost_response(tries.next_node(0), ResponseLost("reset"), 0)
    assert tries.first_byte_timeout_s(0) == tries.connect_timeout_s(0) == 1


def test_who_reaches_no_node_learns_how_to_name_others() -> None:
    """A program that finds none by itself is most often one whose environment names none."""
    tries, _ = tries_of(READ, A)
    with pytest.raises(Unreachable) as caught:
        tries.handle_connect_failure(tries.next_node(REQUEST_TIMEOUT_S), gone(), REQUEST_TIMEOUT_S)
    assert caught.value.hint is not None and "HEROCTL_ADDR" in caught.value.hint


@pytest.mark.parametrize("error", [NoLeader("none"), NodeFault("stopped"), OutcomeUnknown("late")])
def test_what_passes_is_repeated_after_a_growing_pause(error: HeroctlError) -> None:
    """From 50 ms to a second, by chance."""
    tries, _ = tries_of(WRITE)
    pauses = [tries.handle_error_response(tries.next_node(0), error, 0) for _ in range(8)]
    assert 0.05 <= pauses[0] <= 0.1
    assert all(0.05 <= pause <= 1 for pause in pauses)


def test_a_node_says_when_to_come_back() -> None:
    """Who asks too much stays with the node: that has a quorum. A pause that is too long ends the
    call."""
    tries, nodes = tries_of(WRITE)
    busy = Overloaded("slow down")
    busy.retry_after_s = 3
    assert tries.handle_error_response(A, busy, 0) == 3
    assert nodes.choose(0) == A
    with pytest.raises(Overloaded):
        tries.handle_error_response(A, busy, REQUEST_TIMEOUT_S - 2)


def test_a_refusal_is_final() -> None:
    """It would be the same everywhere."""
    tries, _ = tries_of(WRITE)
    with pytest.raises(CommandRejected, match="no"):
        tries.handle_error_response(A, CommandRejected("denied", "no"), 0)


def test_a_write_that_may_be_done_is_not_called_undone() -> None:
    """Whatever the last node says: the caller gets the id under which it may be repeated."""
    tries, _ = tries_of(WRITE)
    assert tries.handle_lost_response(tries.next_node(0), ResponseLost("hangs"), 0) == 0
    with pytest.raises(OutcomeUnknown, match="request id") as caught:
        tries.handle_error_response(tries.next_node(0), NotApplied("no quorum"), REQUEST_TIMEOUT_S)
    assert caught.value.request_id == WRITE.request_id


def test_who_loses_their_rights_meanwhile_does_not_hear_that_nothing_was_done() -> None:
    """The refusal is of the second try."""
    tries, _ = tries_of(WRITE)
    tries.handle_lost_response(tries.next_node(0), ResponseLost("hangs"), 0)
    with pytest.raises(OutcomeUnknown, match="expired, request id"):
        tries.handle_error_response(
            tries.next_node(0), CommandRejected("denied", "the token expired"), 0
        )


def test_what_must_not_be_done_twice_is_sent_once() -> None:
    """The node has all the time of the call. Where it certainly did nothing it is asked again."""
    tries, _ = tries_of(ONCE)
    assert tries.first_byte_timeout_s(2) == REQUEST_TIMEOUT_S - 2
    assert tries.handle_connect_failure(A, gone(), 0) == 0
    assert tries.handle_error_response(tries.next_node(0), NoLeader("none"), 0) > 0
    with pytest.raises(OutcomeUnknown) as caught:
        tries.handle_lost_response(tries.next_node(0), ResponseLost("reset"), 0)
    assert "twice" not in str(caught.value.hint)


def test_what_concerns_one_node_stays_there() -> None:
    """Until something was sent any node will do."""
    tries, nodes = tries_of(STATUS)
    tries.handle_connect_failure(tries.next_node(0), gone(), 0)
    assert tries.next_node(0) == B
    nodes.mark_failed(B, 0)
    assert tries.next_node(0) == B
    with pytest.raises(Unreachable, match="b:7100"):
        tries.handle_lost_response(B, ResponseLost("hangs"), 0)


def test_an_old_connection_says_nothing_of_its_node() -> None:
    """The node closed it because nobody used it."""
    tries, _ = tries_of(READ)
    assert (
        tries.handle_lost_response(tries.next_node(0), ResponseLost("closed", is_old=True), 0) == 0
    )
    assert tries.next_node(0) == A


def test_a_wrong_certificate_ends_the_call_at_once() -> None:
    """When all nodes show one: time does not mend that."""
    tries, _ = tries_of(READ, A, B)
    tries.handle_connect_failure(A, ConnectFailed(Unreachable("refused a"), is_lasting=True), 0)
    with pytest.raises(Unreachable, match="refused a; refused b"):
        tries.handle_connect_failure(B, ConnectFailed(Unreachable("refused b"), is_lasting=True), 0)


def test_who_may_not_be_asked_is_nobody_to_hurry_to() -> None:
    """The only node that is left is asked again after a pause, not ten thousand times a second."""
    tries, _ = tries_of(READ, A, B)
    tries.handle_connect_failure(A, ConnectFailed(Unreachable("refused"), is_lasting=True), 0)
    assert tries.handle_connect_failure(B, gone(), 5) > 0


def test_over_a_socket_comes_another_caller() -> None:
    """Whose request ids are their own: what may be done is not sent there again."""
    tries, _ = tries_of(WRITE, NodeAddress("https://a:7100"), NodeAddress("unix:/run/x.sock"))
    tries.handle_lost_response(tries.next_node(0), ResponseLost("hangs"), 0)
    assert tries.next_node(0) == NodeAddress("https://a:7100")


def test_a_person_is_told_soon() -> None:
    """Each node is asked once, and again only when it hung up. Who said something is asked next."""
    nodes = NodeSelector([A, B], is_shuffled=False)
    tries = RetryState(READ, nodes, REQUEST_TIMEOUT_S, is_patient=False)
    reset = ResponseLost("reset")
    reset.__cause__ = ConnectionResetError()
    assert [tries.next_node(0), tries.handle_lost_response(A, reset, 0), tries.next_node(0)] == [
        A,
        0,
        A,
    ]
    assert [tries.handle_lost_response(A, reset, 0), tries.next_node(0)] == [0, B]
    assert tries.first_byte_timeout_s(0) == REQUEST_TIMEOUT_S  # nobody else is left
    assert tries.connect_timeout_s(0) == 5
    with pytest.raises(NoLeader):
        tries.handle_error_response(B, NoLeader("none"), 0)
    assert nodes.choose(0) == B


def test_a_person_asks_one_node_only_for_what_concerns_it() -> None:
    """Its silence is the answer."""
    tries = RetryState(
        STATUS, NodeSelector([A, B], is_shuffled=False), REQUEST_TIMEOUT_S, is_patient=False
    )
    with pytest.raises(Unreachable, match="a:7100"):
        tries.handle_lost_response(tries.next_node(0), ResponseLost("hangs"), 0)
