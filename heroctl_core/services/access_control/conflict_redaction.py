"""Hide in conflict errors the names of objects and lock holders that an actor may not read.

A command's outcome is replicated and must be the same on every node and release, so the state
machine always names the conflicting object. The name is removed here, just before the caller
receives the error.
"""

from __future__ import annotations

from concurrent.futures import Future
from dataclasses import replace
from typing import Final

from ...base import recorded_phrases
from ...base.callbacks import GuardedFuture
from ...base.redaction import HIDDEN
from ...errors import Conflict
from ...state import acl_commands as acl
from ...state.commands import DeleteJob, PutIngress, Transaction
from ...state.lock_commands import HoldLock, TakeLock
from ...state.outcome import Outcome, Rejected
from .authorization import Actor

# The commands whose refusal can name another object.
MAY_NAME_OTHERS: Final = frozenset(
    {DeleteJob, PutIngress, Transaction, HoldLock, TakeLock}
    | {acl.PutPolicy, acl.PutRole, acl.PutToken, acl.DeletePolicy, acl.DeleteRole, acl.DeleteToken}
)


def redact_outcome(outcome: Outcome, actor: Actor) -> Outcome:
    """Return the outcome without the name of a conflicting object that `actor` may not see."""
    if actor.operator or not isinstance(outcome, Rejected) or outcome.reason != "conflict":
        return outcome
    return replace(outcome, message=_redact_message(outcome.message, actor))


def redact_conflict(error: Conflict, actor: Actor) -> Conflict:
    """Redact a conflict that the leader has found without proposing the command."""
    message = _redact_message(error.message, actor)
    return error if message == error.message else Conflict(message, hint=error.hint)


def _redact_message(message: str, actor: Actor) -> str:
    if held := recorded_phrases.find_lock_holder(message):
        lock, start = held
        if actor._is_read_denied("lock", lock):
            return message[:start] + HIDDEN
    for resource, start, end in recorded_phrases.find_conflicting_names(message):
        # Long messages are truncated, and a permission cannot be checked for a part of a name.
        if message.endswith("...") or not actor.may_see(resource, message[start:end]):
            return message[:start] + HIDDEN + message[end:]
    return message


def redact_future(future: Future[Outcome], actor: Actor) -> Future[Outcome]:
    """Return a future that completes like `future`, with the outcome redacted for `actor`."""
    redacted: Future[Outcome] = GuardedFuture()
    redacted.set_running_or_notify_cancel()  # A proposed command cannot be cancelled.

    def forward_redacted_outcome(done: Future[Outcome]) -> None:
        if isinstance(error := done.exception(), Conflict):
            redacted.set_exception(redact_conflict(error, actor))
        elif error is not None:
            redacted.set_exception(error)
        else:
            redacted.set_result(redact_outcome(done.result(), actor))

    future.add_done_callback(forward_redacted_outcome)
    return redacted
