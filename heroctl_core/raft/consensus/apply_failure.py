"""The error for a log entry that cannot be applied, shared by running nodes and offline readers."""

from __future__ import annotations

from typing import Final

from ... import limits
from ...base.redaction import redact
from ...errors import StateDefect
from ...state.envelope import UnknownKind

RECOVERY_HINT: Final = (
    "if no node can apply this entry, stop all nodes and run heroctl snapshot save FILE, then "
    "heroctl snapshot restore FILE (docs/how-to/runbooks.md, A log entry cannot be applied)"
)


def describe_error(error: Exception) -> str:
    """Return the type and message of an unexpected exception, short enough for one line."""
    message = redact(str(error)).encode(errors="backslashreplace")[: limits.MESSAGE_BYTES]
    return f"{type(error).__name__}: {message.decode(errors='ignore')}"


def explain_apply_failure(index: int, error: Exception) -> StateDefect:
    """Return an error that names the failed entry, the cause and the way to recover."""
    if isinstance(error, StateDefect):
        # The compiled state machine sets no `__cause__`.
        cause = str(error.__context__ if isinstance(error.__context__, UnknownKind) else error)
        hint = f"{error.hint}; {RECOVERY_HINT}"
    else:
        cause = describe_error(error)
        hint = RECOVERY_HINT
    return StateDefect(f"log index {index} cannot be applied: {cause}", hint=hint)
