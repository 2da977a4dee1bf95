"""The write path: check permissions, encode the command, propose it and await the outcome."""

from __future__ import annotations

import os
import re
import threading
from collections.abc import Callable, Sequence
from concurrent.futures import Future
from contextlib import suppress
from dataclasses import replace
from functools import partial
from hashlib import sha256
from typing import Any, Final, NamedTuple, Protocol, cast

from .. import limits
from ..base.clock import SystemClock
from ..base.codec import unpack
from ..base.hook_scope import is_in_snapshot_hook
from ..base.recorded_phrases import REQUEST_ID_LABEL, SERIES_LIMIT
from ..base.request_ids import GeneratedId, normalize_request_id
from ..base.threads.deadlines import limit_wait
from ..errors import CommandRejected, Conflict, HeroctlError, NotApplied, OutcomeUnknown, Overloaded
from ..raft.interface import WRITE_TIMEOUT_S, Replicator, has_schema
from ..state import envelope as envelopes
from ..state.acl_commands import DeleteToken
from ..state.audit import SECURITY_KINDS, AuditNames
from ..state.cluster_commands import (
    AbortRestore,
    CommitRestore,
    DeleteBackupRecord,
    PutBackupRecord,
    RemoveMember,
    SaveSnapshot,
    StageEmptyRows,
    StageRows,
    TransferLeader,
)
from ..state.command_kinds import to_operation
from ..state.commands import (
    AppendMetrics,
    Command,
    Expectation,
    ExpireMetrics,
    NoteTask,
    PrefixDeletion,
    PutJobStatus,
    PutNodeStatus,
    Transaction,
    get_checked_document,
)
from ..state.compatibility import (
    FINGERPRINT_VERSION,
    ROW_LIMIT_EXEMPT_VERSION,
    SCHEMA_BY_VERSION,
)
from ..state.envelope import REQUEST_ID_BYTES, encode_parts, request_stamp_ms
from ..state.growth import estimate_growth_bytes, move_new_rows_last
from ..state.lock_commands import BreakLock, DropLocks, HoldLock, ReleaseLock, TakeLock
from ..state.outcome import Outcome, Rejected
from ..state.permissions import TOKEN_PREFIX
from ..state.validation import check_command_size, validate_command
from ..values.rows import Written as Written
from .access_control.authorization import LEADER, Actor, check_actor_type
from .access_control.command_permissions import check_command_permissions
from .access_control.conflict_redaction import (
    MAY_NAME_OTHERS,
    redact_conflict,
    redact_future,
    redact_outcome,
)
from .access_control.grants import PutOrDelete, check_escalation
from .access_control.prefixes import authorize_prefix_deletion
from .access_control.revocation import RevocationGuard
from .access_control.routes import check_route_permissions, convert_to_claims
from .audit_names import look_up_names
from .payloads import validate_payloads
from .reads import F, StateReader, append_to_docstring, check_type
from .write_gate import WriteGate

# The engine times out every write itself, with a more precise error than ours.
_GRACE_S: Final = 1.0
_IDS_PER_BATCH: Final = 256
_UNREACHABLE_REVISION: Final = 2**63 - 1
_ROW_LIMIT_EXEMPT: Final = frozenset({CommitRestore.kind, PutBackupRecord.kind, TakeLock.kind})
# A closing node still accepts these, because change segments do not contain their rows.
_UNGATED_KINDS: Final = frozenset(
    command.kind
    for command in (PutBackupRecord, DeleteBackupRecord, SaveSnapshot, AppendMetrics, ExpireMetrics)
)
# A sole node with `recover` answers these without waiting for its backup.
_UNAWAITED_KINDS: Final = frozenset(
    command.kind
    for command in (
        # A recovery pauses locks, and skips the runs that may have happened.
        *(TakeLock, DropLocks, BreakLock, HoldLock, ReleaseLock, NoteTask),
        *(PutJobStatus, PutNodeStatus),  # Agents report them again.
        *(RemoveMember, TransferLeader),  # These only add to the audit log.
        # A restore may be what ends a refusal of writes. It waits once, when it is complete.
        *(StageRows, StageEmptyRows, CommitRestore, AbortRestore),
    )
)

WRITE_GUARANTEES: Final = f"""\
The call returns once a quorum has the write on disk, and waits at most {WRITE_TIMEOUT_S:g} s.
With `recover` and without peers, it returns once the backup has the write.

It raises CommandRejected if the write was refused; do not retry it unchanged. The subclass is
Denied, Invalid, Conflict, NotFound or TooLarge, unless the `reason` is request_expired. It raises
NotApplied, or its subclass NoLeader, ReadOnly or Overloaded, if the write certainly had no effect;
retry it. It raises OutcomeUnknown if the write may have been applied; retry it with the same
`request_id`, and it takes effect only once.
A `request_id` is 16 bytes, or text of up to 255 ASCII characters such as `str(uuid.uuid4())`.
A different write with the same `request_id` raises Conflict."""
SERIES_HINT: Final = (
    "each new label value creates a new series; list them with heroctl metrics list, and delete "
    "unused ones with heroctl metrics delete NAME"
)
_SERIES_REJECTION: Final = re.compile(rf"\d+{SERIES_LIMIT}\d+")


def document_write(function: F) -> F:
    """Decorate a public write method, adding the common write guarantees to its docstring."""
    return append_to_docstring(WRITE_GUARANTEES, function)


def new_request_id() -> bytes:
    """Return a new idempotency key for one write and all its retries.

    Pass it as `request_id` each time, and the write takes effect only once, even if it is retried
    through another node or after a restart. Outcomes are remembered for ten minutes.
    """
    return envelopes.new_request_id(SystemClock().time_ms(), os.urandom(REQUEST_ID_BYTES))


def unwrap_outcome(outcome: Outcome) -> Written:
    """Convert an outcome to Written, or raise CommandRejected if the command was rejected."""
    if isinstance(outcome, Rejected):
        raise build_rejection_error(outcome)
    return Written(outcome.revision)


def build_rejection_error(outcome: Rejected) -> CommandRejected:
    """Return the error for a rejected command. An outcome has no hint, so it is added here."""
    is_series_limit = outcome.reason == "too_large" and _SERIES_REJECTION.fullmatch(outcome.message)
    hint = SERIES_HINT if is_series_limit else None
    return CommandRejected(outcome.reason, outcome.message, hint=hint)


class PreparedWrite(NamedTuple):
    """A command that has been validated, authorized and encoded for the log.

    `scoped_id` is the request id that the cluster remembers, and `request_id` is the caller's.
    `is_internal` marks a write of backups or of the leader, which a closing node still accepts.
    `needs_backup` marks one that a sole node with `recover` must upload before it answers.
    `fingerprint` identifies the write if the caller has chosen its id.
    """

    envelope: bytes
    scoped_id: bytes
    request_id: bytes
    is_internal: bool = False
    needs_backup: bool = False
    fingerprint: str = ""


class BackedUpPath(Protocol):
    """A path to the engine whose outcomes wait for the backup; see `StoredWrites`."""

    @property
    def is_required(self) -> bool: ...

    @property
    def needs_snapshot(self) -> bool: ...

    def propose(self, command: bytes, request_id: bytes) -> Future[Outcome]: ...

    def hold(
        self, scoped_id: bytes, request_id: bytes | None, submit: Callable[[], Future[Outcome]]
    ) -> Future[Outcome]: ...

    def write(self, command: bytes, request_id: bytes, timeout_s: float) -> Outcome: ...

    def wait(self, timeout_s: float) -> None: ...

    def check_not_own_thread(self) -> None: ...


class Deferral(Protocol):
    """Takes over a write that must wait behind its caller's extension calls, or returns None."""

    def __call__(self, write: PreparedWrite, *, will_wait: bool) -> Future[Outcome] | None: ...


class CommandWriter:
    """Validates, authorizes and proposes commands on behalf of actors. Thread-safe."""

    def __init__(
        self,
        replicator: Replicator,
        entropy: Callable[[int], bytes],
        deadline_s: float = WRITE_TIMEOUT_S,
        compute_fingerprint: Callable[[int, list[Any]], str] = lambda kind, body: "",
    ) -> None:
        self._compute_fingerprint = compute_fingerprint
        self._replicator = replicator
        self._entropy = entropy
        self._random_pool: list[bytes] = []
        self._deadline_s = deadline_s
        self._handover_lock = threading.Lock()
        self._handover_count = 0  # The writes of `submit_together` that the engine has not seen.
        self.is_dry_run = False  # A dry run has no members and no concurrent writes.
        self.max_state_bytes: int | None = None  # The operator's lower limit for this node.
        self.gate: WriteGate | None = None  # Only a node with `recover` has one.
        self.closed_gate: WriteGate | None = None  # Any other sole node gets one when it closes.
        self.stored_writes: BackedUpPath | None = None  # It must also have no peers.
        self.defer: Deferral = lambda write, *, will_wait: None
        self.revocations: RevocationGuard | None = None  # The catalogue sets it.

    @property
    def state_limit_bytes(self) -> int:
        """The size of the state from which this node refuses writes that grow it."""
        return min(self.max_state_bytes or limits.STATE_BYTES, limits.STATE_BYTES)

    def check_growth(self, estimate_bytes: Callable[[], int]) -> None:
        """Raise TooLarge if the state is full and `estimate_bytes` says that a write adds to it."""
        size_bytes = self._replicator.machine.size_bytes
        limit_bytes = self.state_limit_bytes
        if size_bytes >= limit_bytes and estimate_bytes() > 0:
            raise _build_state_full_error(size_bytes, limit_bytes)

    def confirm_actor(self, actor: Actor, *, is_read: bool = False) -> Actor:
        """Return an actor from `acl.authenticate` with its present permissions, or any other as is.

        This blocks while a node that is behind catches up. The result is not checked again.

        Raises:
            Denied: The token has been revoked or has expired.
            NotApplied: The node could not catch up.
        """
        check_actor_type(actor)
        if actor._credential is None or self.revocations is None:
            return actor
        return self.revocations.confirm(actor._credential, is_read=is_read)

    def has_schema(self, schema: int) -> bool:
        """Check whether every member supports a command schema."""
        return has_schema(self._replicator.status(), schema)

    def has_outcome(self, request_id: bytes | str | None, actor: Actor) -> bool:
        """Check whether this node remembers an earlier write of the actor with this id."""
        return request_id is not None and self._replicator.machine.has_outcome(
            scope_request_id(parse_request_id(request_id), actor)
        )

    def new_request_id(self) -> bytes:
        """Return a new request id for one write and all its retries."""
        now_ms = self._replicator.time_ms()
        return GeneratedId(envelopes.new_request_id(now_ms, self._take_random_bytes()))

    def _take_random_bytes(self) -> bytes:
        """Return random bytes for one request id.

        Random bytes are fetched in batches, because each system call releases the GIL and makes
        concurrent writers wait to reacquire it.
        """
        while True:
            try:
                return self._random_pool.pop()
            except IndexError:
                batch = self._entropy(_IDS_PER_BATCH * REQUEST_ID_BYTES)
                starts = range(0, len(batch), REQUEST_ID_BYTES)
                self._random_pool += [batch[start : start + REQUEST_ID_BYTES] for start in starts]

    def submit(
        self, command: Command, actor: Actor, request_id: bytes | str | None = None
    ) -> Future[Outcome]:
        """Propose a command to Raft without waiting, and return a future for its outcome.

        Raises:
            CommandRejected: The command is malformed, or the actor does not have permission.
            Overloaded: Too many writes are waiting.
        """
        write = self.prepare(command, actor, request_id)
        try:
            future = self.defer(write, will_wait=False) or self._choose_path(write).propose(
                write.envelope, write.scoped_id
            )
        except Conflict as error:
            raise redact_conflict(error, actor) from None
        if actor.operator or type(command) not in MAY_NAME_OTHERS:
            return future
        return redact_future(future, actor)

    def submit_together(
        self, writes: Sequence[PreparedWrite], on_done: Callable[[list[Future[Outcome]]], None]
    ) -> None:
        """Propose independent writes without waiting, so that they can share one log entry.

        `on_done` is called once, on any thread, with the completed future of each write. It must
        not block, and must pass each outcome through `redact_outcome` before a caller sees it.

        Raises:
            Overloaded: Too many writes are waiting, so none of these was proposed.
        """
        with self._handover_lock:
            if self._handover_count >= limits.PROPOSAL_QUEUE:
                raise Overloaded(f"too many pending writes (the limit is {limits.PROPOSAL_QUEUE})")
            self._handover_count += len(writes)

        def wait_for_outcomes(proposed: Future[list[Future[Outcome]]]) -> None:
            with self._handover_lock:
                self._handover_count -= len(writes)
            if proposed.exception() is None:
                _call_when_all_done(proposed.result(), on_done)
            else:  # The engine has stopped, and its error is the result of each write.
                on_done([cast("Future[Outcome]", proposed)] * len(writes))

        # From any other thread, the first write would wake the engine and get a separate entry.
        proposed = self._replicator.call(lambda: list(map(self._propose_or_fail, writes)))
        proposed.add_done_callback(wait_for_outcomes)

    def _choose_path(self, write: PreparedWrite) -> Replicator | WriteGate | BackedUpPath:
        if write.needs_backup and self.stored_writes and self.stored_writes.is_required:
            return self.stored_writes
        gate = self.gate or self.closed_gate
        return self._replicator if gate is None or write.is_internal else gate

    def wait_for_backup(self, timeout_s: float = WRITE_TIMEOUT_S) -> None:
        """Wait as a write does, before a caller is told that an earlier write has been applied.

        Raises:
            OutcomeUnknown: A sole node with `recover` has not uploaded its changes in time.
        """
        if self.stored_writes and self.stored_writes.is_required and not is_in_snapshot_hook():
            self.stored_writes.wait(limit_wait(timeout_s))

    def _propose_or_fail(self, write: PreparedWrite) -> Future[Outcome]:
        try:
            return self._choose_path(write).propose(write.envelope, write.scoped_id)
        except HeroctlError as error:
            failed: Future[Outcome] = Future()
            failed.set_exception(error)
            return failed

    def prepare(
        self, command: Command, actor: Actor, request_id: bytes | str | None
    ) -> PreparedWrite:
        """Validate, authorize and encode a command, or raise CommandRejected."""
        check_actor_type(actor)
        # The permission checks rely on the types.
        kind, body = requested = _validate_command_fields(command, actor)
        if not actor.operator:
            if actor._credential is not None:  # The hot path skips the call.
                actor = self.confirm_actor(actor)
            bound = self._authorize(command, actor, request_id)
            if not self.is_dry_run:
                bound = convert_to_claims(actor, bound)
            if bound is not command:
                kind, body = to_operation(bound)
        validate_payloads(kind, body, get_checked_document(command))
        now_ms = self._replicator.time_ms()
        fingerprint = ""
        if request_id is None:
            request_id = envelopes.new_request_id(now_ms, self._take_random_bytes())
            stamp_ms = now_ms
        else:
            request_id = parse_request_id(request_id)
            stamp_ms = request_stamp_ms(request_id, now_ms)
            if type(request_id) is not GeneratedId and self.has_schema(
                SCHEMA_BY_VERSION[FINGERPRINT_VERSION]
            ):
                fingerprint = self._compute_fingerprint(*requested)
        scoped_id = scope_request_id(request_id, actor)
        machine = self._replicator.machine
        if kind == Transaction.kind and len(body[0]) > limits.ROWS - machine._row_count:
            body = [move_new_rows_last(body[0], machine.get, limits.ROWS - machine._row_count)]
        envelope = encode_parts(
            scoped_id, stamp_ms, actor.name, actor.source, kind, body, fingerprint=fingerprint
        )
        if kind in _ROW_LIMIT_EXEMPT and machine._row_count >= limits.ROWS // 2:
            envelope = envelopes.raise_version(envelope, ROW_LIMIT_EXEMPT_VERSION)
        check_command_size(envelope)
        if machine.size_bytes >= self.state_limit_bytes and not machine.has_outcome(scoped_id):
            self.check_growth(partial(estimate_growth_bytes, kind, body, machine.get))
        is_internal = actor is LEADER or kind in _UNGATED_KINDS
        needs_backup = not is_internal and kind not in _UNAWAITED_KINDS
        if self.stored_writes and is_in_snapshot_hook():
            needs_backup = False
        return PreparedWrite(
            envelope, scoped_id, request_id, is_internal, needs_backup, fingerprint
        )

    def _authorize(self, command: Command, actor: Actor, request_id: bytes | str | None) -> Command:
        """Check the actor's permissions, and return the command to propose.

        The checks read rows that the first attempt of a repeated request has already changed. A
        refusal would then claim that nothing was written, so the request gets its first outcome.
        """
        machine = self._replicator.machine
        try:
            if isinstance(command, PrefixDeletion):
                read_view = partial(StateReader(self._replicator).view, "linearizable")
                return authorize_prefix_deletion(actor, command, read_view)
            check_command_permissions(actor, command, self._find_name_of_token_to_delete(command))
            check_route_permissions(actor, command, machine)
            return check_escalation(actor, command, self._read_acl_row)
        except CommandRejected:
            reads_rows = isinstance(command, PutOrDelete | PrefixDeletion)
            if not reads_rows or not self.has_outcome(request_id, actor):
                raise
        # The state machine returns a remembered outcome without looking at the command. If it has
        # forgotten the outcome by then, this unchecked command must not be applied.
        if isinstance(command, PrefixDeletion):
            return replace(command, digest=b"")
        return replace(cast("PutOrDelete", command), expect=_UNREACHABLE_REVISION)

    def write(
        self, command: Command, actor: Actor, request_id: bytes | str | None = None
    ) -> Written:
        """Propose a command and wait for its outcome.

        This raises CommandRejected, or any error of `Replicator.propose`.
        """
        write = self.prepare(command, actor, request_id)
        if command.kind in SECURITY_KINDS and not self.is_dry_run:
            names = look_up_names(command, actor, self._read_acl_row)
            if names != AuditNames():
                write = write._replace(envelope=envelopes.add_audit_names(write.envelope, names))
        try:
            outcome = self.wait_for_outcome(write, self.defer(write, will_wait=True))
        except Conflict as error:
            raise redact_conflict(error, actor) from None
        return unwrap_outcome(redact_outcome(outcome, actor))

    def wait_for_outcome(self, write: PreparedWrite, queued: Future[Outcome] | None) -> Outcome:
        """Wait for a write that is `queued` on this node, or propose it if that is None."""
        timeout_s = limit_wait(self._deadline_s + _GRACE_S)
        request_id = write.request_id
        try:
            if queued is None:
                return self._choose_path(write).write(write.envelope, write.scoped_id, timeout_s)
            return queued.result(timeout_s)
        except TimeoutError as error:
            waited_s = min(timeout_s, self._deadline_s)
            raise OutcomeUnknown(
                f"no outcome within {waited_s:g} s{REQUEST_ID_LABEL}{request_id.hex()}",
                request_id=request_id,
            ) from error
        except OutcomeUnknown as error:
            error.request_id = request_id
            raise

    def record_in_audit_log(self, command: Command, actor: Actor) -> None:
        """Record in the audit log what the actor is about to do, if the cluster accepts writes.

        The action may be what repairs a cluster that cannot write, so it may proceed without a
        record.

        Raises:
            Denied: The actor does not have permission.
        """
        with suppress(NotApplied, OutcomeUnknown):
            self.write(command, actor)

    def _find_name_of_token_to_delete(self, command: Command) -> str | None:
        if not isinstance(command, DeleteToken):
            return None
        row = self._read_acl_row(TOKEN_PREFIX + command.accessor)
        return None if row is None else str(row["name"])

    def _read_acl_row(self, key: str) -> dict[str, Any] | None:
        row = self._replicator.machine.get("acl", key)
        return None if row is None else unpack(row)


def _call_when_all_done(
    futures: list[Future[Outcome]], on_done: Callable[[list[Future[Outcome]]], None]
) -> None:
    """Call `on_done` once every future has completed.

    Writes usually complete in order, so only the last pending one needs a callback.
    """
    for future in reversed(futures):
        if not future.done():
            future.add_done_callback(lambda _: _call_when_all_done(futures, on_done))
            return
    on_done(futures)


def parse_request_id(request_id: bytes | str) -> bytes:
    """Return the 16 bytes of a `request_id` argument, which may be an idempotency key."""
    request_id = normalize_request_id(request_id)
    check_type("request id", request_id, bytes)
    if len(request_id) != REQUEST_ID_BYTES:
        raise CommandRejected(
            "invalid", f"the request id has {len(request_id)} bytes, not {REQUEST_ID_BYTES}"
        )
    return request_id


def _build_state_full_error(size_bytes: int, limit_bytes: int) -> CommandRejected:
    hint = "every node keeps it in memory; delete data that is no longer needed"
    if limit_bytes < limits.STATE_BYTES:
        hint += ", or raise limits.state_bytes (max_state_bytes in an embedded node)"
    return CommandRejected(
        "too_large",
        f"cannot write: the stored data takes {size_bytes} bytes, the limit is {limit_bytes}",
        hint=hint,
    )


def scope_request_id(request_id: bytes, actor: Actor) -> bytes:
    """Derive a request id that is private to the actor and keeps the original timestamp.

    Otherwise, a caller who knew the id of another caller's next write could use it first. That
    write would then be reported as done without ever being applied.
    """
    if actor.operator:
        return bytes(request_id)  # msgpack encodes no subclass.
    return request_id[:6] + sha256(request_id + actor.name.encode()).digest()[:10]


def _validate_command_fields(command: Command, actor: Actor) -> tuple[int, list[Any]]:
    if isinstance(command, Expectation):
        raise CommandRejected(
            "invalid", "a revision precondition is only valid as a part of a transaction"
        )
    try:
        kind, body = to_operation(command)
    except TypeError as error:
        raise CommandRejected("invalid", str(error)) from None
    validate_command(kind, body, actor.name, actor.source)
    return kind, body
