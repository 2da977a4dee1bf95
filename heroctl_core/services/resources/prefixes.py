"""Deletion by prefix for settings and secrets."""

from __future__ import annotations

from collections.abc import Sequence
from typing import ClassVar, Final, cast

from ...base.codec import unpack
from ...base.formatting import shell_quote
from ...base.kinds import KINDS
from ...base.recorded_phrases import PREFIX_OPTION
from ...errors import Conflict, Invalid, TooLarge
from ...state.commands import PrefixDeletion
from ...state.outcome import Rejected
from ...state.prefixes import describe_excess, hash_names, select_names
from ...values.rows import Deleted
from ...values.value import V
from ..access_control.authorization import OPERATOR, Actor
from ..access_control.prefixes import authorize_prefix_deletion, build_prefix_denial
from ..reads import LOCAL, check_list_permission
from ..values import check_deletion_prefix
from ..writes import build_rejection_error, document_write
from .versions import Versioned

# Writes wait while a deletion searches a table whose keys are not sorted yet. A larger table is
# therefore sorted first, on the caller's thread.
_SEARCHED_ROWS: Final = 50_000


class PrefixDeletable(Versioned[V]):
    """A resource type whose rows can be deleted by prefix. Thread-safe."""

    _prefix_deletion: ClassVar[type[PrefixDeletion]]

    @document_write
    def delete_prefix(
        self, prefix: str, *, request_id: bytes | str | None = None, actor: Actor = OPERATOR
    ) -> Deleted:
        """Delete every resource whose name starts with `prefix`, at one revision, or none.

        The prefix is plain text, so `app` also matches `apple`. One that matches nothing is not an
        error, unless it has a `*`.

        Args:
            prefix: The start of the names. It must not be empty.
            request_id: An idempotency key. Reuse it when you retry the write.
            actor: The caller, who must be allowed to delete each of the rows.

        Returns:
            The revision of the write, and the number of deleted rows.

        Raises:
            TooLarge: More than 10,000 rows or 24 MiB match.
            Conflict: The actor may delete only some names under the prefix, and rows were added or
                removed there while its permissions were checked. Call it again with a new id.
        """
        return self._delete_prefix(prefix, None, request_id, actor)

    def _delete_prefix(
        self, prefix: str, digest: bytes | None, request_id: bytes | str | None, actor: Actor
    ) -> Deleted:
        """Delete by prefix. With a `digest` of `_preview_deletion`, the names must be unchanged."""
        check_deletion_prefix(prefix)
        if digest is not None:  # A conflict would tell the caller whether a name exists.
            check_list_permission(actor, self._right, prefix)
        writer = self._writer
        write = writer.prepare(self._prefix_deletion(prefix, digest), actor, request_id)
        if self._reader.count(self._table) > _SEARCHED_ROWS:
            self._reader.view(LOCAL).count(self._table, prefix)  # This sorts the keys.
        outcome = writer.wait_for_outcome(write, writer.defer(write, will_wait=True))
        if not isinstance(outcome, Rejected):
            count = unpack(cast("bytes", outcome.result))
            if not count and "*" in prefix:  # The caller expects a pattern, as in a policy.
                raise Invalid(
                    f"no {self._noun} starts with {prefix}, so nothing was deleted",
                    hint="a prefix is plain text, in which * is not a wildcard",
                )
            return Deleted(outcome.revision, count)
        error = build_rejection_error(outcome)
        if isinstance(error, TooLarge):
            names, excess = select_names(self._reader.view(LOCAL).tables[self._table], prefix)
            error.hint = self._suggest_smaller_deletion(names, excess or "", actor)
        elif isinstance(error, Conflict):
            error.hint = "try again, as a new request"
        raise error

    def _preview_deletion(self, prefix: str, actor: Actor) -> tuple[int, bytes]:
        """Return the number of rows that a deletion would take, and the digest of their names.

        This raises the errors of the deletion, and Denied unless the actor may see all rows.
        """
        check_deletion_prefix(prefix)
        check_list_permission(actor, self._right, prefix)
        view = self._reader.view("linearizable")
        names, excess = select_names(view.tables[self._table], prefix)
        if not actor.operator:
            authorize_prefix_deletion(actor, self._prefix_deletion(prefix), lambda: view)
            if not all(actor.may_see(self._right, name) for name in names):
                raise build_prefix_denial(actor, "list", self._right, prefix)
        if excess is not None:
            message = describe_excess(KINDS[self._noun], prefix, len(names) + 1)
            raise TooLarge(message, hint=self._suggest_smaller_deletion(names, excess, actor))
        return len(names), hash_names(names)

    def _suggest_smaller_deletion(self, names: Sequence[str], excess: str, actor: Actor) -> str:
        """Return a hint with a prefix that matches only some of `names`, which precede `excess`."""
        hint = "delete them in parts, with longer prefixes"
        name = next((name for name in names if not excess.startswith(name)), "")
        if not name or not excess or not actor.may_see(self._right, name):
            return hint
        prefixes = (name[: end + 1] for end in range(len(name)))
        longer = next(each for each in prefixes if not excess.startswith(each))
        command = f"heroctl {self._noun} delete{PREFIX_OPTION}{shell_quote(longer)}"
        return f"{hint}; start with: {command}"
