"""The way of one write: rights, envelope, proposal, outcome."""

from __future__ import annotations

import os
from collections.abc import Callable
from concurrent.futures import Future
from contextlib import suppress
from hashlib import sha256
from typing import Any, Final

from .. import limits
from ..base.clock import SystemClock
from ..base.codec import unpack
from ..base.request_ids import normalize_request_id
from ..errors import CommandRejected, NotApplied, OutcomeUnknown
from ..raft.interface import WRITE_TIMEOUT_S, Replicator
from ..state import envelope as envelopes
from ..state.acl_commands import DeleteToken
from ..state.command_kinds import fills, operation
from ..state.commands import Command, Expectation
from ..state.envelope import REQUEST_ID_BYTES, encode_parts, request_stamp_ms
from ..state.outcome import Outcome, Rejected
from ..state.permissions import TOKEN_PREFIX
from ..state.validation import check_command_size, validate_command
from ..values.rows import Written as Written
from .access_control.authorization import Actor, check_actor
from .access_control.command_permissions import check_command
from .access_control.conflict_redaction import MAY_NAME_OTHERS, redact_future, redact_outcome
from .access_control.grants import checked
from .payloads import validate_payloads
from .reads import F, check_type, promising

# The engine ends every write at its own deadline and knows better than we what became of it.
_GRACE_S: Final = 1.0
_IDS_DRAWN: Final = 256


PROMISE: Final = f"""\
Returns when a quorum has the write on disk, and waits at most {WRITE_TIMEOUT_S:g} s for that.

Raises CommandRejected when it was refused, by all nodes alike, and is not to be repeated as it is:
its `reason` is denied, invalid, conflict, not_found, too_large or request_expired. NotApplied, of
which NoLeader, ReadOnly and Overloaded are kinds, when it certainly had no effect: repeat it.
OutcomeUnknown when nobody knows: repeat it with the same `request_id`, and it has one effect.
A `request_id` is 16 bytes, or text of up to 255 ASCII characters such as `str(uuid.uuid4())`."""


def writing(function: F) -> F:
    """Marks a call that writes."""
    return promising(PROMISE, function)


def new_request_id() -> bytes:
    """A fresh id for one write and all its retries, also those through another node or after a
    restart: give it as `request_id` each time, and the write has one effect. Outcomes are known for
    ten minutes."""
    return envelopes.new_request_id(SystemClock().time_ms(), os.urandom(REQUEST_ID_BYTES))


def written(outcome: Outcome) -> Written:
    """What a caller is told; CommandRejected for a command that was refused."""
    if isinstance(outcome, Rejected):
        raise CommandRejected(outcome.reason, outcome.message)
    return Written(outcome.revision)


class Writer:
    """Proposes commands for actors. Any thread."""

    def __init__(
        self,
        replicator: Replicator,
        entropy: Callable[[int], bytes],
        deadline_s: float = WRITE_TIMEOUT_S,
    ) -> None:
        self._replicator = replicator
        self._entropy = entropy
        self._randoms: list[bytes] = []
        self._deadline_s = deadline_s

    def new_request_id(self) -> bytes:
        """An id for one write and all its retries."""
        return envelopes.new_request_id(self._replicator.time_ms(), self._random())

    def _random(self) -> bytes:
        """Random bytes for one id. Many are asked for at a time: the call gives other threads the
        interpreter, and writers that come together would wait in line for it twice."""
        while True:
            try:
                return self._randoms.pop()
            except IndexError:
                drawn = self._entropy(_IDS_DRAWN * REQUEST_ID_BYTES)
                starts = range(0, len(drawn), REQUEST_ID_BYTES)
                self._randoms += [drawn[at : at + REQUEST_ID_BYTES] for at in starts]

    def submit(
        self, command: Command, actor: Actor, request_id: bytes | str | None = None
    ) -> Future[Outcome]:
        """The future of a command; it fails as Replicator.propose says.

        Raises CommandRejected when the command is malformed or the actor lacks permission, and
        Overloaded when too many writes are waiting.
        """
        envelope, known_id, _ = self._encoded(command, actor, request_id)
        future = self._replicator.propose(envelope, known_id)
        if actor.operator or type(command) not in MAY_NAME_OTHERS:
            return future
        return redact_future(future, actor)

    def _encoded(
        self, command: Command, actor: Actor, request_id: bytes | str | None
    ) -> tuple[bytes, bytes, bytes]:
        """The envelope, once it is clear that the actor may send it, with the id of the request as
        the state and as the caller know it."""
        check_actor(actor)
        kind, body = _validate_fields(command, actor)  # The permission checks rely on the types.
        if not actor.operator:
            check_command(actor, command, self._token_name(command))
            if (bound := checked(actor, command, self._acl_row)) is not command:
                kind, body = operation(bound)
        validate_payloads(kind, body)
        now_ms = self._replicator.time_ms()
        if request_id is None:
            request_id, stamp_ms = envelopes.new_request_id(now_ms, self._random()), now_ms
        else:
            request_id = parse_request_id(request_id)
            stamp_ms = request_stamp_ms(request_id, now_ms)
        known_id = own_id(request_id, actor)
        machine = self._replicator.machine
        is_full = machine.size_bytes >= limits.STATE_BYTES
        if is_full and fills(command) and not machine.has_answered(known_id):
            raise _full(machine.size_bytes)
        envelope = encode_parts(known_id, stamp_ms, actor.name, actor.source, kind, body)
        check_command_size(envelope)
        return envelope, known_id, request_id

    def write(
        self, command: Command, actor: Actor, request_id: bytes | str | None = None
    ) -> Written:
        """Waits for the outcome. Fails with CommandRejected, or as Replicator.propose says."""
        envelope, known_id, request_id = self._encoded(command, actor, request_id)
        try:
            outcome = self._replicator.write(envelope, known_id, self._deadline_s + _GRACE_S)
        except TimeoutError as error:
            raise OutcomeUnknown(
                f"no outcome within {self._deadline_s:g} s, request id {request_id.hex()}",
                request_id=request_id,
            ) from error
        except OutcomeUnknown as error:
            error.request_id = request_id
            raise
        return written(redact_outcome(outcome, actor))

    def note(self, command: Command, actor: Actor) -> None:
        """Tells the audit log what the actor is about to do; CommandRejected when they may not.
        That may be the way out of a cluster that takes no writes, so it needs no record then."""
        with suppress(NotApplied, OutcomeUnknown):
            self.write(command, actor)

    def _token_name(self, command: Command) -> str | None:
        if not isinstance(command, DeleteToken):
            return None
        row = self._acl_row(TOKEN_PREFIX + command.accessor)
        return None if row is None else str(row["name"])

    def _acl_row(self, key: str) -> dict[str, Any] | None:
        row = self._replicator.machine.get("acl", key)
        return None if row is None else unpack(row)


def parse_request_id(request_id: bytes | str) -> bytes:
    """Return the 16 bytes of a `request_id` argument, which may be an idempotency key."""
    request_id = normalize_request_id(request_id)
    check_type("request id", request_id, bytes)
    if len(request_id) != REQUEST_ID_BYTES:
        raise CommandRejected(
            "invalid", f"a request id of {len(request_id)} bytes, not {REQUEST_ID_BYTES}"
        )
    return request_id


def _full(size_bytes: int) -> CommandRejected:
    return CommandRejected(
        "too_large",
        f"the rows of the state have {size_bytes} bytes, the limit is {limits.STATE_BYTES}",
        hint="every node holds them in memory: delete what nobody needs",
    )


def own_id(request_id: bytes, actor: Actor) -> bytes:
    """The id by which the state knows a request of this actor, with the same stamp. Whoever knew
    the id of somebody's next write could take it: that one was answered as done, and never was."""
    if actor.operator:
        return request_id
    return request_id[:6] + sha256(request_id + actor.name.encode()).digest()[:10]


def _validate_fields(command: Command, actor: Actor) -> tuple[int, list[Any]]:
    """Return the kind and body of a command, or raise CommandRejected if it is malformed."""
    if isinstance(command, Expectation):
        raise CommandRejected("invalid", "an expectation is only valid as a part of a transaction")
    try:
        kind, body = operation(command)
    except TypeError as error:
        raise CommandRejected("invalid", str(error)) from None
    validate_command(kind, body, actor.name, actor.source)
    return kind, body
