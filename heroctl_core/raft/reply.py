"""The outcome of one write, for whoever waits for it.

A future of the standard library makes a condition and two lists before anybody waits, which costs a
write a quarter of its CPU. So there are two lighter ones: a Reply for the one thread that blocks,
an OutcomeFuture for everybody else.
"""

from __future__ import annotations

import threading
from collections import deque
from collections.abc import Callable
from concurrent.futures import Future, InvalidStateError
from concurrent.futures._base import FINISHED, RUNNING
from contextlib import suppress
from operator import attrgetter
from queue import Empty, SimpleQueue
from typing import Any, Final, Protocol, TypeVar

from ..state.outcome import Outcome

# Held for a moment: two threads may end a write at once. A signal's handler may come in between,
# and wait for another write on the same thread.
_ENDING: Final = threading.RLock()


class Answerable(Protocol):
    """Where the outcome of a write goes: a Reply or a Future[Outcome]. Only its first end counts,
    every other one is an InvalidStateError."""

    def done(self) -> bool: ...
    def set_result(self, result: Outcome, /) -> None: ...
    def set_exception(self, exception: BaseException | None, /) -> None: ...


def fail(reply: Answerable | Future[Any], error: BaseException) -> None:
    """Ends what waits, unless it has ended: two threads may do so at once when the node stops."""
    with suppress(InvalidStateError):
        reply.set_exception(error)


AnyReply = TypeVar("AnyReply", bound=Answerable)
T = TypeVar("T")


class CallerQueue:
    """Callers whose writes have ended, woken one by one: each wakes the next. Any thread.

    Woken together they would wait for the interpreter once more, and everybody for all of them.
    """

    def __init__(self) -> None:
        self._replies: deque[Reply] = deque()

    def join(self, reply: Reply) -> None:
        """Its caller is woken when it is his turn."""
        self._replies.append(reply)

    def wake_next(self) -> bool:
        """Wakes one that still waits; False when nobody is left."""
        while True:
            try:
                reply = self._replies.popleft()
            except IndexError:
                return False
            reply.wake()
            if not reply.has_left:
                return True


class Reply:
    """`result` is for one thread and one call, the rest for any."""

    __slots__ = ("_callers", "_end", "_gate", "has_left")

    def __init__(self, callers: CallerQueue) -> None:
        self._callers = callers
        self.has_left = False  # its caller had no patience, and will wake nobody
        self._end: Outcome | BaseException | None = None
        # No Lock: free-threaded Python spins at one before it waits, which halves the writes.
        self._gate: SimpleQueue[None] = SimpleQueue()

    def done(self) -> bool:
        """Whether it has ended."""
        return self._end is not None

    def set_result(self, result: Outcome) -> None:
        """The command was applied. Its caller goes on when it is his turn."""
        self._finish(result)
        self._callers.join(self)

    def set_exception(self, exception: BaseException | None) -> None:
        """It was not, or nobody knows; never None, which only a Future's signature allows."""
        assert exception is not None
        self._finish(exception)
        self.wake()

    def wake(self) -> None:
        """Lets the caller go on."""
        self._gate.put(None)

    def _finish(self, end: Outcome | BaseException) -> None:
        with _ENDING:
            if self._end is not None:
                raise InvalidStateError("this write has ended already")
            self._end = end

    def result(self, timeout_s: float) -> Outcome:
        """The outcome, or its failure; TimeoutError when there is none in time."""
        try:
            self._gate.get(timeout=timeout_s)
        except Empty:
            self.has_left = True
            raise TimeoutError(f"no outcome within {timeout_s:g} s") from None
        self._callers.wake_next()
        end = self._end
        assert end is not None
        if isinstance(end, BaseException):
            raise end
        return end


class _Condition(threading.Condition):
    """Takes and gives its lock without a line of Python. There an exception of a signal's handler
    would leave it locked, and the engine, which takes it too, would wait for ever."""

    __enter__ = property(attrgetter("_lock.__enter__"))
    __exit__ = property(attrgetter("_lock.__exit__"))


class EngineFuture(Future[T]):
    """What the engine ends, whatever becomes of the thread that waits for it."""

    def __init__(self) -> None:
        super().__init__()
        self._condition = _Condition()

    def result(self, timeout: float | None = None) -> T:
        """As Future.result, which gives the lock back while it waits."""
        ended: SimpleQueue[Future[T]] = SimpleQueue()
        self.add_done_callback(ended.put)
        with suppress(Empty):
            ended.get(timeout=timeout and max(timeout, 0))  # less than 0 is an error there
        return super().result(0)


class OutcomeFuture(EngineFuture[Outcome]):
    """A running future, which nobody can cancel: its command may be in a log.

    Everything that Future does with its condition goes through `_condition`, so one that ended
    before anybody asked for it never has one. tests/contract holds what this relies on.
    """

    _state = RUNNING
    _result = _exception = None
    _waiters: Any = ()
    _done_callbacks: Any = ()
    _made: threading.Condition | None = None
    _callback: Callable[[Future[Outcome]], object] | None = None  # the only one, as a rule

    def __init__(self) -> None:
        pass  # Future's makes all that is left out here

    @property
    def _condition(self) -> threading.Condition:  # type: ignore[override]
        made = self._made or _Condition()  # before, so that the lock is held for less
        with _ENDING:
            if self._made is None:
                self._waiters, self._done_callbacks = [], []
                if self._callback is not None and self._state == RUNNING:
                    self._done_callbacks.append(self._callback)
                self._made = made
            return self._made

    def done(self) -> bool:
        """As Future.done."""
        return bool(self._state == FINISHED)

    def add_done_callback(self, fn: Callable[[Future[Outcome]], object]) -> None:
        """As Future.add_done_callback."""
        with _ENDING:
            if self._made is None and self._callback is None and self._state == RUNNING:
                self._callback = fn
                return
        super().add_done_callback(fn)

    def set_result(self, result: Outcome) -> None:
        """As Future.set_result."""
        with _ENDING:
            is_light = self._made is None and self._state == RUNNING
            if is_light:
                self._result = result
                self._state = FINISHED  # last: `result` looks at it without a lock
        if not is_light:
            super().set_result(result)
        elif self._callback is not None:
            self._done_callbacks = (self._callback,)
            self._invoke_callbacks()  # type: ignore[attr-defined]

    def result(self, timeout: float | None = None) -> Outcome:
        """As Future.result."""
        if self._state == FINISHED and self._exception is None:
            return self._result  # type: ignore[return-value]
        return super().result(timeout)
