"""Tests for BlockingReply, which delivers the outcome of one write."""

from __future__ import annotations

import threading
from concurrent.futures import InvalidStateError, ThreadPoolExecutor

import pytest

from heroctl_core.errors import OutcomeUnknown
from heroctl_core.raft.requests.reply import BlockingReply, CallerQueue
from heroctl_core.state.outcome import Applied, Outcome, Rejected

LONG_S = 10.0


def make_reply() -> BlockingReply:
    """Return a reply with its own caller queue."""
    return BlockingReply(CallerQueue())


def make_completed_reply(callers: CallerQueue, outcome: Outcome) -> BlockingReply:
    reply = BlockingReply(callers)
    reply.set_result(outcome)
    return reply


@pytest.mark.parametrize("outcome", [Applied(7), Rejected("conflict", "no", 7)])
def test_waiting_thread_gets_the_outcome(outcome: Outcome) -> None:
    callers = CallerQueue()
    before = make_completed_reply(callers, outcome)
    during = BlockingReply(callers)
    assert before.done()
    callers.wake_next()
    assert before.result(0) == outcome
    with ThreadPoolExecutor(1) as pool:
        waits = pool.submit(during.result, LONG_S)
        during.set_result(outcome)
        callers.wake_next()
        assert waits.result(LONG_S) == outcome


def test_failure_is_raised() -> None:
    reply = make_reply()
    error = OutcomeUnknown("gone")
    reply.set_exception(error)
    with pytest.raises(OutcomeUnknown) as caught:
        reply.result(LONG_S)
    assert caught.value is error


def test_reply_can_complete_after_a_timeout() -> None:
    callers = CallerQueue()
    reply = BlockingReply(callers)
    with pytest.raises(TimeoutError, match=r"the write did not complete within 0\.001 s"):
        reply.result(0.001)
    assert not reply.done()
    reply.set_result(Applied(7))
    callers.wake_next()
    assert reply.result(0) == Applied(7)


def test_each_caller_wakes_the_next() -> None:
    """This way only one thread at a time competes for the GIL."""
    callers = CallerQueue()
    first, second, third = (make_completed_reply(callers, Applied(number)) for number in range(3))
    callers.wake_next()
    with pytest.raises(TimeoutError):
        second.result(0)
    assert first.result(0) == Applied(0)
    assert second.result(0) == Applied(1)
    assert third.result(0) == Applied(2)
    assert not callers.wake_next()


def test_only_one_of_two_concurrent_results_counts() -> None:
    """This exercises the check but does not prove mutual exclusion."""
    for _ in range(200):
        callers = CallerQueue()
        start = threading.Barrier(2)
        reply = BlockingReply(callers)

        def end(
            number: int, reply: BlockingReply = reply, start: threading.Barrier = start
        ) -> bool:
            start.wait(LONG_S)
            try:
                reply.set_result(Applied(number))
            except InvalidStateError:
                return False
            return True

        with ThreadPoolExecutor(2) as pool:
            counted = list(pool.map(end, (1, 2)))
        assert sorted(counted) == [False, True]
        callers.wake_next()
        assert reply.result(0) == Applied(1 + counted.index(True))
