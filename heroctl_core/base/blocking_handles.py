"""Keep asyncio code from losing a lock, a membership, an election or a controller.

The blocking API starts these before it returns their handle, and they renew themselves. If asyncio
code drops the handle, nothing can end them, and other processes wait for as long as this one lives.
Garbage collection cannot be the remedy, because a program may drop a lock that it wants to keep.

`async with` on a blocking handle, or `await` on a blocking lock, therefore ends it and raises
UsageError. `await` on any other handle raises TypeError and leaves it running, so that a startup
hook may return one.

If `asyncio.to_thread(cp.lock, ...)` is cancelled, the thread keeps waiting, then releases the lock
and logs a warning. That does not cover a cancellation in the same loop iteration as the result, or
another library's threads.
"""

from __future__ import annotations

import logging
import sys
from functools import partial
from types import FrameType
from typing import TYPE_CHECKING, Any, Final, NoReturn, TypeVar

from ..errors import UsageError
from .threads.library_threads import create_library_thread
from .threads.starts import start_or_run

if TYPE_CHECKING:
    import asyncio
    from concurrent.futures import Future

ASYNC_CLIENT_HINT: Final = (
    "with asyncio, use AsyncClient; for an embedded node, that is AsyncClient(cp.address)"
)

log = logging.getLogger("heroctl.locks")


class BlockingHandle:
    """A base class for the handles of the blocking API, which `async with` ends."""

    def _abandon(self) -> None:
        """End what the handle stands for, because its caller will not."""
        raise NotImplementedError

    def _refuse_asyncio(self, *_: object) -> NoReturn:
        self._abandon()
        raise UsageError(
            f"{self!r} belongs to the blocking API, and supports neither `async with` nor `await`",
            hint=ASYNC_CLIENT_HINT,
        )

    if not TYPE_CHECKING:  # Type checkers must still report these mistakes.
        __aenter__ = __aexit__ = _refuse_asyncio


class BlockingLockHandle(BlockingHandle):
    """A handle that `await` also ends.

    The other handles must not be awaitable: a startup hook such as `lambda app: cp.elect(...)`
    returns one, and frameworks await every awaitable result of a hook.
    """

    if not TYPE_CHECKING:
        __await__ = BlockingHandle._refuse_asyncio


H = TypeVar("H", bound=BlockingHandle)


def abandon_if_cancelled(handle: H) -> H:
    """Return `handle`, and end it if it becomes the result of a cancelled `asyncio.to_thread`.

    That also covers `run_in_executor`. Neither notifies its thread of a cancellation, so this finds
    their futures through private names of the standard library. Without those, it has no effect.
    """
    if "asyncio" in sys.modules and (call := _find_executor_call()) is not None:
        call.add_done_callback(partial(_watch_delivery, handle))
    return handle


def _find_executor_call() -> Future[object] | None:
    """Return the future of the call that a ThreadPoolExecutor is running on this thread."""
    frame: FrameType | None = sys._getframe()
    while frame is not None:
        if frame.f_code.co_qualname == "_WorkItem.run":
            return getattr(frame.f_locals.get("self"), "future", None)
        frame = frame.f_back
    return None


def _watch_delivery(handle: BlockingHandle, call: Future[object]) -> None:
    if call.exception() is not None or call.result() is not handle:
        return  # The function has kept the handle for itself.
    receivers = _list_asyncio_receivers(call)
    if len(receivers) != 1:
        return  # The program has the future of the call, and can still get the handle from it.
    receiver = receivers[0]
    if receiver.cancelled():
        _abandon_undelivered(handle)
        return

    def check_delivery(_: object) -> None:
        if receiver.cancelled():  # Ending the handle would block the event loop.
            end = partial(_abandon_undelivered, handle)
            start_or_run(create_library_thread(end, name="heroctl-abandon"))

    try:
        receiver.get_loop().call_soon_threadsafe(receiver.add_done_callback, check_delivery)
    except RuntimeError:  # The loop has been closed.
        check_delivery(receiver)


def _list_asyncio_receivers(call: Future[object]) -> list[asyncio.Future[Any]]:
    """Return the asyncio futures to which `wrap_future` copies the result of `call`."""
    import asyncio

    return [
        cell.cell_contents
        for callback in getattr(call, "_done_callbacks", ())
        if getattr(callback, "__module__", None) == "asyncio.futures"
        for cell in getattr(callback, "__closure__", None) or ()
        if asyncio.isfuture(cell.cell_contents)
    ]


def _abandon_undelivered(handle: BlockingHandle) -> None:
    log.warning("ending %r, because its caller was cancelled; %s", handle, ASYNC_CLIENT_HINT)
    handle._abandon()
