"""Revoke every token of a cluster that has reached the row limit.

Every release rejects the atomic reset unless two rows are free, even if it would free more. The
same result is therefore reached here in several writes that add no row.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from ... import limits
from ...base.codec import unpack
from ...errors import Conflict, TooLarge
from ...raft.interface import READ_TIMEOUT_S, Replicator
from ...state.acl import BOOTSTRAP
from ...state.permissions import TOKEN_PREFIX, get_grant_set
from ...values.permissions import TokenWritten
from ..reads import call_between_entries
from .authorization import Actor

if TYPE_CHECKING:
    from ...state.view import View
    from .tokens import Tokens

_RESET_ROWS: Final = 2  # The first token and its policy.
_PASSES_MAX: Final = 5


def reset_at_row_limit(tokens: Tokens, replicator: Replicator, actor: Actor) -> TokenWritten | None:
    """Revoke every token, and return an administrator's new one.

    Return None, and change nothing, if the result would need more rows than are free.
    """

    def read_state() -> tuple[View, frozenset[str], int]:
        machine = replicator.machine
        return machine.view(), machine.administrators, machine._row_count

    view, administrators, row_count = call_between_entries(replicator, read_state, READ_TIMEOUT_S)
    stored = [unpack(row) for _, row in view.items("acl", TOKEN_PREFIX)]
    names = sorted(token["name"] for token in stored if get_grant_set(token) in administrators)
    if not names:
        if row_count - len(stored) + _RESET_ROWS > limits.ROWS:
            return None
        tokens._delete_all_except(None, actor)
        return tokens._put_first(revoke=True, actor=actor)
    # The last administrator cannot be deleted, so its row gets a new secret. That comes first,
    # because its old secret could otherwise create more tokens.
    kept = BOOTSTRAP if BOOTSTRAP in names else names[0]
    written = tokens.replace(kept, actor=actor)
    # A token may create another one before it is deleted.
    for _ in range(_PASSES_MAX):
        if not tokens._delete_all_except(written.accessor, actor):
            break
    else:
        raise Conflict(
            "tokens were created or changed during the reset, so some are still valid",
            hint="try again, or stop the server and run heroctl acl reset on its machine",
        )
    try:
        return tokens._put_first(revoke=True, actor=actor)
    except TooLarge:
        return written
