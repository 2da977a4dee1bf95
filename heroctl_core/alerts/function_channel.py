"""The notification channel that calls a function of the program that embeds the node."""

from __future__ import annotations

import inspect
import traceback
from collections.abc import Awaitable, Callable, Iterable
from dataclasses import dataclass
from itertools import count
from pathlib import Path

from ..base.text import check_name
from ..errors import ChannelError
from .message import AlertMessage

AlertFunction = Callable[[AlertMessage], object]


@dataclass(frozen=True, slots=True)
class FunctionChannel:
    """A channel that passes each message to `function`, which accepts it by returning."""

    name: str
    function: AlertFunction

    def send(self, message: AlertMessage) -> None:
        """Call the function, and raise ChannelError if it raises anything."""
        try:
            result = self.function(message)
            # Otherwise an `async def` function would never run, but count as having been notified.
            if inspect.isawaitable(result):
                _run_to_completion(result)
        # SystemExit or a cancellation would silently end the channel's thread.
        except BaseException as error:  # noqa: BLE001
            raise ChannelError(_describe_failure(error)) from None


def open_function_channels(
    functions: Iterable[AlertFunction], taken_names: Iterable[str]
) -> list[FunctionChannel]:
    """Return a channel for each function, named after it and unlike any of `taken_names`."""
    taken = set(taken_names)
    channels = []
    for function in functions:
        name = base_name = _name_function(function)
        suffixes = count(2)
        while name in taken:
            name = f"{base_name}-{next(suffixes)}"
        taken.add(name)
        channels.append(FunctionChannel(name, function))
    return channels


def _name_function(function: AlertFunction) -> str:
    try:
        return check_name(str(getattr(function, "__name__", "")).strip("_"))
    except ValueError:
        return "function"


def _run_to_completion(awaitable: Awaitable[object]) -> None:
    import asyncio  # This import is slow.

    async def wait() -> None:
        await awaitable

    asyncio.run(wait())


def _describe_failure(error: BaseException) -> str:
    """Name the exception and the function's line, but not its text, which may quote a secret."""
    frames = traceback.extract_tb(error.__traceback__)
    own_positions = [index for index, frame in enumerate(frames) if frame.filename == __file__]
    called = frames[max(own_positions, default=0) + 1 :]
    place = f" at {Path(called[0].filename).name}:{called[0].lineno}" if called else ""
    return f"the function raised {type(error).__name__}{place}"
