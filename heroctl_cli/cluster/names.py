"""Look up resource names for shell completion and for "did you mean" hints.

Lookups have a short timeout and fail silently.
"""

from __future__ import annotations

import re
import signal
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import wraps
from types import FrameType
from typing import Any, Final, TypeVar, cast

import click

from heroctl_core import Client
from heroctl_core.base import portable
from heroctl_core.errors import CommandRejected, HeroctlError, UsageError

from ..documents import reading
from . import connection

F = TypeVar("F", bound=Callable[..., Any])

_TOKEN: Final = re.compile(r"heroctl_([a-z0-9]+)_[\w-]{43}")
# Bash inserts completions unquoted, so a name with these characters could inject a command.
_SHELL_METACHARACTER: Final = re.compile(r"""[\s!"#$&'()*;<>?\[\\\]^`{|}~]""")
_LOOKUP_TIMEOUT_S: Final = 1.0  # The user has pressed Tab and is waiting.
_NAMES_MAX: Final = 1000  # This is one page of results.
T = TypeVar("T")
_UNPAGINATED_KINDS: Final = (
    "member",
    "metrics",
)  # The node always returns all items of these kinds.


def add_name_argument(
    kind: str, argument: str = "name", *, may_guess: bool = True, **argument_options: Any
) -> Callable[[F], F]:
    """Add an argument that names a resource of `kind`.

    The argument supports shell completion. If the resource does not exist, the error suggests
    similar names, unless `may_guess` is false.
    """

    def complete_resource_name(
        context: click.Context, _: click.Parameter, prefix: str
    ) -> list[str]:
        with context.scope(cleanup=False):
            return [
                name
                for name in _fetch_resource_names(kind, prefix)
                if not _SHELL_METACHARACTER.search(name)
            ]

    def add_argument_to_command(function: F) -> F:
        @wraps(function)
        def run_with_name_suggestions(*args: Any, **kwargs: Any) -> Any:
            _reject_token_secret(kwargs[argument])
            try:
                return function(*args, **kwargs)
            except CommandRejected as error:
                if (
                    may_guess
                    and error.reason == "not_found"
                    and (suggestions := _find_similar_names(kind, kwargs[argument] or ""))
                ):
                    error.hint = f"did you mean {' or '.join(suggestions)}?"
                raise

        return click.argument(argument, shell_complete=complete_resource_name, **argument_options)(
            cast("F", run_with_name_suggestions)
        )

    return add_argument_to_command


def _reject_token_secret(name: str | None) -> None:
    """Raise UsageError if `name` is a token's secret, without echoing the secret."""
    if match := _TOKEN.fullmatch(name or ""):
        raise UsageError(
            "expected the name of a token, but got its secret",
            hint=f"look for the accessor {match[1]} in: heroctl acl token list -o json",
        )


def _find_similar_names(kind: str, name: str) -> list[str]:
    """Return similar names that start with the same character as `name`.

    Return an empty list if `name` exists, because the error was then about something else.
    """
    from difflib import get_close_matches

    names = _fetch_resource_names(kind, name[:1])
    return [] if name in names else get_close_matches(name, names)


def _fetch_resource_names(kind: str, prefix: str) -> list[str]:
    """Return the visible names that start with `prefix`, using a stale read.

    Return an empty list if no node responds in time.
    """
    query: dict[str, object] = {"consistency": "stale"}
    if kind not in _UNPAGINATED_KINDS:
        query |= {"prefix": prefix or None, "limit": _NAMES_MAX}
    path = reading.get_collection_path(kind)
    items = fetch_with_short_timeout(lambda client: client.get(path, query).body["items"]) or ()
    names = {item["series" if kind == "metrics" else "name"] for item in items}
    return sorted(name for name in names if name.startswith(prefix))


def fetch_with_short_timeout(fetch: Callable[[Client], T]) -> T | None:
    """Return what `fetch` reads from a node, or None if it fails or takes over a second."""
    context = click.get_current_context()
    try:
        with (
            _interrupt_block_after(_LOOKUP_TIMEOUT_S),
            connection.connect(context.params.get("addr")) as client,
        ):
            return fetch(client)
    except (HeroctlError, TimeoutError):
        return None


@contextmanager
def _interrupt_block_after(seconds: float) -> Iterator[None]:
    """Raise TimeoutError in the block after `seconds`, even if it is blocked in a call."""
    if portable.IS_WINDOWS:  # It has no SIGALRM, so only the client's own timeout applies.
        yield
        return

    def raise_timeout(_: int, __: FrameType | None) -> None:
        raise TimeoutError

    previous_handler = signal.signal(signal.SIGALRM, raise_timeout)
    signal.setitimer(signal.ITIMER_REAL, seconds)
    try:
        yield
    finally:
        signal.setitimer(signal.ITIMER_REAL, 0)
        signal.signal(signal.SIGALRM, previous_handler)
