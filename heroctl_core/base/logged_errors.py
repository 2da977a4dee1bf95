"""Log and chain the exceptions of users' code without the secrets that their messages quote.

The handlers of an embedded node or a client belong to the application, and redact nothing.
"""

from __future__ import annotations

from collections.abc import Iterator
from traceback import TracebackException

from .redaction import redact


class RedactedError(Exception):
    """The redacted traceback of an exception that quotes a secret."""


def redact_exception(error: BaseException) -> BaseException:
    """Return `error`, or a RedactedError if it or one of its causes quotes a secret.

    Use the result as `exc_info` or as a cause. Omitting `exc_info` would not do, because Sentry
    then reports the current stack, which holds `error`.
    """
    report = TracebackException.from_exception(error, lookup_lines=False)
    if all(redact(message) == message for message in _iter_messages(report)):
        return error
    return RedactedError(redact("".join(report.format()).rstrip()))


def _iter_messages(report: TracebackException) -> Iterator[str]:
    """Yield the message of an exception, of its causes, and of the members of a group."""
    pending = [report]
    while pending:
        current = pending.pop()
        yield "".join(current.format_exception_only())
        context = None if current.__suppress_context__ else current.__context__
        pending += filter(None, (current.__cause__, context, *(current.exceptions or ())))
