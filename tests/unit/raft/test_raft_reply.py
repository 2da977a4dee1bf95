"""The outcome of one write for who waits: told once, whoever tells it."""

from __future__ import annotations

import threading
from concurrent.futures import InvalidStateError, ThreadPoolExecutor

import pytest

from heroctl_core.errors import OutcomeUnknown
from heroctl_core.raft.reply import BlockingReply, CallerQueue
from heroctl_core.state.outcome import Applied, Outcome, Rejected

LONG_S = 10.0


def a_reply() -> BlockingReply:
    """One whose caller is alone."""
    return BlockingReply(CallerQueue())


def told(callers: CallerQueue, outcome: Outcome) -> BlockingReply:
    """One in the queue, with its outcome."""
    reply = BlockingReply(callers)
    reply.set_result(outcome)
    return reply


@pytest.mark.parametrize("outcome", [Applied(7), Rejected("conflict", "no", 7)])
def test_a_waiting_thread_gets_the_outcome(outcome: Outcome) -> None:
    """Whether it came before the wait or during it."""
    callers = CallerQueue()
    before, during = told(callers, outcome), BlockingReply(callers)
    assert before.done()
    callers.wake_next()
    assert before.result(0) == outcome
    with ThreadPoolExecutor(1) as pool:
        waits = pool.submit(during.result, LONG_S)
        during.set_result(outcome)
        callers.wake_next()
        assert waits.result(LONG_S) == outcome


def test_a_failure_is_raised() -> None:
    """The very error that was set."""
    reply, error = a_reply(), OutcomeUnknown("gone")
    reply.set_exception(error)
    with pytest.raises(OutcomeUnknown) as caught:
        reply.result(LONG_S)
    assert caught.value is error


def test_without_an_outcome_in_time_it_says_so() -> None:
    """And it can still end afterwards."""
    callers = CallerQueue()
    reply = BlockingReply(callers)
    with pytest.raises(TimeoutError, match=r"the write did not complete within 0\.001 s"):
        reply.result(0.001)
    assert not reply.done()
    reply.set_result(Applied(7))
    callers.wake_next()
    assert reply.result(0) == Applied(7)


def test_each_caller_wakes_the_next() -> None:
    """In the order in which they were told; so never more than one asks for the interpreter."""
    callers = CallerQueue()
    first, second, third = (told(callers, Applied(number)) for number in range(3))
    callers.wake_next()
    with pytest.raises(TimeoutError):
        second.result(0)
    assert first.result(0) == Applied(0)
    assert second.result(0) == Applied(1)
    assert third.result(0) == Applied(2)
    assert not callers.wake_next()


def test_of_two_that_end_it_at_once_one_counts() -> None:
    """The other one is told; the waiting thread sees the first end. Shows the check; that the two
    are never inside it together would need a thread that stops there."""
    for _ in range(200):
        callers, start = CallerQueue(), threading.Barrier(2)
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
