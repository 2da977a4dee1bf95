"""The notification channel that calls a function of the program that embeds the node."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from itertools import count

from ..base.coroutines import run_to_completion
from ..base.deferred import dataclass
from ..base.text import check_name
from ..base.tracebacks import locate_user_error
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
            run_to_completion(f"channel {self.name}", self.function(message))
        # SystemExit or a cancellation would silently end the channel's thread.
        except BaseException as error:  # noqa: BLE001
            # The exception's text is left out, because it may quote a secret.
            place = locate_user_error(error, self.function)
            raise ChannelError(f"the function raised {type(error).__name__} at {place}") from None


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
