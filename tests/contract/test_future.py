"""`OutcomeFuture` behaves like a standard `Future`, although it initializes lazily.

These tests fail if a new Python version changes the internals that it relies on.
"""

from __future__ import annotations

import asyncio
import sys
import threading
from collections.abc import Callable
from concurrent.futures import Future, InvalidStateError, ThreadPoolExecutor, as_completed, wait
from contextlib import suppress
from types import FrameType
from typing import Any

import pytest

from heroctl_core.errors import OutcomeUnknown
from heroctl_core.raft.requests.reply import EngineFuture, OutcomeFuture
from heroctl_core.state.outcome import Applied, Outcome

LONG_S = 10.0


def standard_future() -> Future[Outcome]:
    """Return a standard future in the running state."""
    future: Future[Outcome] = Future()
    future.set_running_or_notify_cancel()
    return future


@pytest.fixture(params=[OutcomeFuture, standard_future])
def future(request: pytest.FixtureRequest) -> Future[Outcome]:
    """Return our future and the standard one in turn."""
    make: Callable[[], Future[Outcome]] = request.param
    return make()


def test_future_is_running_and_cannot_be_canceled(future: Future[Outcome]) -> None:
    """Its command may already be in the log."""
    assert future.running()
    assert not future.done()
    assert not future.cancel()
    assert not future.cancelled()
    for timeout_s in (0, -0.5):  # A deadline that has passed gives a negative timeout.
        with pytest.raises(TimeoutError):
            future.result(timeout_s)


def test_future_completes_only_once(future: Future[Outcome]) -> None:
    future.set_result(Applied(1))
    for end in (lambda: future.set_result(Applied(2)), lambda: future.set_exception(ValueError())):
        with pytest.raises(InvalidStateError):
            end()
    assert future.done()
    assert future.result() == future.result(0) == Applied(1)
    assert future.exception() is None


def test_exception_is_raised_by_every_result_call(future: Future[Outcome]) -> None:
    future.set_exception(OutcomeUnknown("gone"))
    for _ in range(2):
        with pytest.raises(OutcomeUnknown, match="gone"):
            future.result(0)
    with pytest.raises(InvalidStateError):
        future.set_result(Applied(1))


def test_callbacks_run_once_whether_added_before_or_after(future: Future[Outcome]) -> None:
    seen: list[Outcome] = []
    future.add_done_callback(lambda each: seen.append(each.result()))
    future.set_result(Applied(1))
    future.add_done_callback(lambda each: seen.append(each.result()))
    assert seen == [Applied(1)] * 2


def test_result_as_completed_and_wait_all_wake_up(future: Future[Outcome]) -> None:
    ready = threading.Barrier(4)
    waits: list[Callable[[], object]] = [
        lambda: future.result(LONG_S),
        lambda: next(iter(as_completed([future], LONG_S))).result(),
        lambda: wait([future], LONG_S).done.pop().result(),
    ]

    def run_when_ready(work: Callable[[], object]) -> object:
        ready.wait(LONG_S)
        return work()

    with ThreadPoolExecutor(len(waits)) as pool:
        waiters = [pool.submit(run_when_ready, work) for work in waits]
        ready.wait(LONG_S)
        future.set_result(Applied(1))
        assert [item.result(LONG_S) for item in waiters] == [Applied(1)] * 3


def test_asyncio_can_await_the_future(future: Future[Outcome]) -> None:

    async def await_future() -> Outcome:
        threading.Timer(0, future.set_result, [Applied(1)]).start()
        return await asyncio.wrap_future(future)

    assert asyncio.run(await_future()) == Applied(1)


@pytest.mark.parametrize("make", [EngineFuture, OutcomeFuture])
def test_interrupted_caller_does_not_block_the_engine(
    make: Callable[[], Future[Outcome]],
) -> None:
    """A signal handler can raise right after a lock is acquired. The trace function does that."""
    future = make()

    def interrupt(frame: FrameType, event: str, _: object) -> Any:
        if frame.f_code is not threading.Condition.__enter__.__code__:
            return None
        if event == "return":
            raise InterruptedError
        return interrupt

    previous_trace = sys.gettrace()  # A coverage tool or a debugger may be tracing.
    sys.settrace(interrupt)
    try:
        with suppress(InterruptedError, TimeoutError):
            future.result(0)
    finally:
        sys.settrace(previous_trace)
    engine = threading.Thread(target=future.set_result, args=(Applied(1),), daemon=True)
    engine.start()
    engine.join(LONG_S)
    assert not engine.is_alive()
    assert future.result() == Applied(1)
