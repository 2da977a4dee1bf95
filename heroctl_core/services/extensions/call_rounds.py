"""Decide what to propose for the calls at the head of a node's queue. No thread or clock is used.

A round runs its calls in order, each against the rows as its predecessors left them, and proposes
them together. Two kinds of call are proposed with their payload instead of their effects, so that
the leader runs them (raft/requests/leader_calls.py): a call that reads `stamp.revision`, and one
whose changes exceed a log entry.

A call in a transaction is always replaced with its effects, so those two kinds are refused there.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from concurrent.futures import Future
from dataclasses import field, replace
from functools import partial

from ... import limits
from ...base.callbacks import GuardedFuture
from ...base.deferred import dataclass
from ...errors import CommandRejected, NotApplied
from ...state.call_effects import CallRun, encode_if_fits, run_call, write_changes
from ...state.commands import CallExtension, CommitEffects, Transaction
from ...state.compatibility import ROWS_VERSION
from ...state.envelope import KIND_OFFSET, raise_version, replace_command
from ...state.extensions import CallStamp, Extension
from ...state.growth import estimate_changes_growth_bytes
from ...state.outcome import Outcome
from ...state.tables import Table
from ...state.view import View
from ..writes import PreparedWrite


@dataclass(slots=True, eq=False)
class QueuedWrite:
    """A call, or another write that waits behind its caller's calls.

    Attributes:
        write: The command as it was submitted.
        call: The call that the command is, or that it holds as a transaction.
        may_read: Whether the caller may read the extension's rows, which an exception may quote.
        deadline_s: The monotonic time at which the write is no longer proposed.
        response: What the caller waits for: `future`, or a copy that also waits for the backup.
        is_proposed: Whether the engine has the write now.
        was_stale: Whether an attempt missed its conditions. A resent copy of it may still commit.
        run: The latest run of `apply`.
        successor: The write that the same thread submitted next.
    """

    write: PreparedWrite
    call: CallExtension | None
    may_read: bool
    deadline_s: float
    future: Future[Outcome] = field(default_factory=GuardedFuture)
    response: Future[Outcome] = field(init=False)
    is_proposed: bool = False
    was_stale: bool = False
    run: CallRun | None = None
    successor: QueuedWrite | None = None


class Round:
    """The writes that a node proposes together. Those that carry effects come last.

    `names_rows` means that every member can name the rows of a call in its audit record.
    `check_growth` is `CommandWriter.check_growth`.
    """

    def __init__(
        self,
        extensions: Mapping[str, Extension],
        view: View,
        *,
        time_ms: int,
        origin: bytes,
        names_rows: bool,
        compute_turn_ms: Callable[[], int],
        check_growth: Callable[[Callable[[], int]], None],
    ) -> None:
        self._check_growth = check_growth
        self._extensions = extensions
        self._view = view
        self._time_ms = time_ms
        self._origin = origin
        self._names_rows = names_rows
        self._compute_turn_ms = compute_turn_ms
        self._tables: dict[str, Table] = {}
        self._has_effects = False
        self.writes: list[tuple[QueuedWrite, PreparedWrite]] = []

    def add(self, queued: QueuedWrite) -> bool:
        """Run a write and add it to the round. Return False if it must wait for the next round.

        Raises:
            HeroctlError: The write cannot be proposed. This happens only to the first of a round.
        """
        try:
            envelope, has_effects = self._encode(queued)
        except (CommandRejected, NotApplied):
            if self.writes:  # The error may be due to an earlier call that does not commit.
                return False
            raise
        if self._has_effects and not has_effects:
            return False  # Only effects can require the outcome of their predecessor.
        self._has_effects = has_effects
        self.writes.append((queued, queued.write._replace(envelope=envelope)))
        return True

    def _encode(self, queued: QueuedWrite) -> tuple[bytes, bool]:
        """Return the command to propose, and whether it carries effects."""
        submitted = queued.write.envelope
        call = queued.call
        if call is None:
            return submitted, False
        if self._names_rows:
            submitted = raise_version(submitted, ROWS_VERSION)
        is_transaction = submitted[KIND_OFFSET] == Transaction.kind
        table = self._get_table(self._extensions[call.name])
        stamp = CallStamp(self._view.revision + len(self.writes) + 1, self._time_ms, call.version)
        run = queued.run = run_call(self._extensions[call.name], call, table, stamp)
        self._check_growth(partial(estimate_changes_growth_bytes, run.effects.changes, table.get))
        after = self.writes[-1][1].scoped_id if self.writes else None
        turn_ms = self._compute_turn_ms()
        effects = replace(run.effects, after=after, origin=self._origin, turn_ms=turn_ms)
        if is_transaction:
            effects = replace(effects, result=None)
        envelope = encode_if_fits(submitted, effects)
        if envelope is None:
            effects = replace(effects, reads=[], fingerprint=run.fingerprint)
            envelope = encode_if_fits(submitted, effects)
        needs_revision = run.has_read_revision and run.failure is None
        if envelope is not None and not needs_revision:
            write_changes(table, effects)
            return envelope, True
        if is_transaction:
            return _refuse_in_transaction(submitted, effects, needs_revision=needs_revision), True
        write_changes(table, effects)
        return replace_command(submitted, call), False

    def _get_table(self, extension: Extension) -> Table:
        """Return the extension's rows with the changes of this round."""
        rows = self._view.tables[extension.section]
        if rows.count and rows.version > extension.version:
            raise NotApplied(
                f"version {rows.version} of extension {extension.name} wrote its rows, "
                f"this node has version {extension.version}",
                hint="upgrade this program, or use another node",
            )
        if extension.name not in self._tables:
            self._tables[extension.name] = Table.from_view(rows)
        return self._tables[extension.name]


def _refuse_in_transaction(
    submitted: bytes, effects: CommitEffects, *, needs_revision: bool
) -> bytes:
    """Encode a transaction with the refusal of its call, which only the leader could run."""
    reason = "too_large"
    message = (
        f"the transaction and the changes of extension {effects.name} exceed "
        f"{limits.ENTRY_BYTES} bytes"
    )
    if needs_revision:
        reason = "invalid"
        message = f"extension {effects.name} cannot read stamp.revision in a transaction"
    envelope = encode_if_fits(submitted, replace(effects, changes=[], refusal=[reason, message]))
    if envelope is None:
        raise CommandRejected(reason, message)
    return envelope
