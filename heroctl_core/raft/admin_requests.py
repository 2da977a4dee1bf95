"""What is asked of the leader, from any node: the members, to remove one, to hand over, and whether
leases go on.

An order waits here until a leader has carried it out; another leader is asked again, because doing
it twice does no harm: a member is removed once, and who leads already need not take over. The
leader's side is in raft/admin_operations.py, that of leases in raft/lease_manager.py.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Collection, Iterator
from concurrent.futures import Future
from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING, Any, Final

from .. import limits
from ..base import codec
from ..errors import (
    REJECT_REASONS,
    CommandRejected,
    HeroctlError,
    NoLeader,
    NotApplied,
    OutcomeUnknown,
    Overloaded,
    RecoveryError,
)
from ..state.envelope import LOCKS_SCHEMA, OLDEST_SCHEMA
from ..state.validation import validate_renewal
from .interface import READ_TIMEOUT_S, Heard, Member, Order, Renewal, Waiter
from .reply import fail

if TYPE_CHECKING:
    from .node import RaftNode

ORDER_TIMEOUT_S: Final = 10.0
_ORDERS_MAX: Final = 64
_RENEWALS_MAX: Final = 1_000
_ERRORS: Final = {kind.reason: kind for kind in (NoLeader, NotApplied, Overloaded, RecoveryError)}

Members = tuple[Member, ...]
_LISTENS: Final = ""  # among the names of nodes; a leader of an older release does not say it
# Among the live leases of a response: another part follows. Older releases use the first part only.
_CONTINUED: Final = b""


@dataclass(slots=True, eq=False)
class Waiting:
    """One order of a caller here. `asked` is the leader, and its term, that has it."""

    order: Order | None
    member: str
    until_s: float
    future: Future[Any] = field(default_factory=Future)  # of Members, for HEARTBEAT of Heard
    number: int = 0
    asked: tuple[str, int] | None = None


@dataclass(slots=True, eq=False)
class Renewing(Waiting):
    """Leases and waiters in place of an order."""

    leases: tuple[bytes, ...] = ()
    waiters: tuple[Waiter, ...] = ()
    received: tuple[Waiter, ...] = ()  # the waiters in earlier parts of the response

    def answer(self, renewal: Renewal) -> None:
        """Take the leader's response, or one part of it."""
        self.received += renewal.waiting
        if _CONTINUED not in renewal.alive and not self.future.done():
            self.future.set_result(replace(renewal, waiting=self.received))


class Orders:
    """The orders of one node. `submit` may be called by any thread, the rest by the engine's."""

    def __init__(self, node: RaftNode, wake: Callable[[], None], number: int) -> None:
        """`number` must differ from boot to boot, as that of Reads."""
        self._node = node
        self._wake = wake
        self._number = number
        self._inbox: deque[Waiting] = deque()
        self._waiting: list[Waiting] = []
        self._ended: Callable[[], HeroctlError] | None = None

    def submit(self, order: Order, member: str) -> Future[Any]:
        """The future of what the leader tells; see Replicator.ask_leader and heartbeat."""
        until_s = self._node.clock.monotonic_s() + ORDER_TIMEOUT_S
        return self._submit(Waiting(order, member, until_s))

    def renew(self, leases: Collection[bytes], waiters: Collection[Waiter]) -> Future[Renewal]:
        """See Replicator.renew."""
        validate_renewal(list(leases), [_encode_waiter(each) for each in waiters])
        until_s = self._node.clock.monotonic_s() + READ_TIMEOUT_S
        return self._submit(
            Renewing(None, "", until_s, leases=tuple(leases), waiters=tuple(waiters))
        )

    def _submit(self, waiting: Waiting) -> Future[Any]:
        waiting.future.set_running_or_notify_cancel()
        self._inbox.append(waiting)
        if self._ended is not None:  # looked at after the append: `end` cannot have missed it
            fail(waiting.future, self._ended())
        self._wake()
        return waiting.future

    @property
    def anything_waiting(self) -> bool:
        return bool(self._inbox or self._waiting)

    def work(self) -> None:
        """Asks the leader, which may be this node, for what it has not been asked yet."""
        if not self.anything_waiting:
            return
        while self._inbox:
            waiting = self._inbox.popleft()
            alike = [w for w in self._waiting if (w.order is None) == (waiting.order is None)]
            most = _ORDERS_MAX if waiting.order else _RENEWALS_MAX
            if len(alike) < most:
                self._waiting.append(waiting)
            else:
                fail(waiting.future, Overloaded(f"{most} orders are waiting already"))
        self._waiting = [w for w in self._waiting if not w.future.done()]
        node = self._node
        leader = node.leader_id
        if leader is None or not self._waiting:
            return
        if not node.leading and leader not in node.connected:
            return
        for waiting in self._waiting:
            if waiting.asked != (leader, node.core.term) and not self._is_settled(waiting, leader):
                self._ask(waiting, leader)

    def _ask(self, waiting: Waiting, leader: str) -> None:
        node = self._node
        self._number += 1
        waiting.number, waiting.asked = self._number, (leader, node.core.term)
        if waiting.order is Order.REMOVE:  # by its id: the name may be another's at the next try
            waiting.member = node.configuration.find(waiting.member) or waiting.member
        number = self._number
        if isinstance(waiting, Renewing):
            self._renew(waiting, leader)
        elif waiting.order is not None and node.leading:
            node.changes.begin(
                waiting.order, waiting.member, lambda told: self.told(leader, number, told)
            )
        elif waiting.order is not None:
            node.send(leader, ["ask", number, waiting.order.value, waiting.member])

    def _renew(self, asked: Renewing, leader: str) -> None:
        node = self._node
        asked.received = ()
        if node.leading:
            node.locks.renew(asked.leases, asked.waiters, asked.answer)
        elif node.schemas.get(leader, OLDEST_SCHEMA) < LOCKS_SCHEMA:  # it would hang up
            name = node.configuration.members[leader].name
            why = f"node {name} leads, and its release knows no locks"
            fail(asked.future, NotApplied(why, hint=f"upgrade node {name}"))
        else:
            waiters = [_encode_waiter(each) for each in asked.waiters]
            node.send(leader, ["renew", asked.number, asked.leases, waiters])

    def _is_settled(self, waiting: Waiting, leader: str) -> bool:
        """Whether the change of leader did what was asked for."""
        if waiting.order is Order.STEP_DOWN:
            done = leader != self._node.member_id
        elif waiting.order is Order.TRANSFER and waiting.member:
            done = self._node.configuration.find(waiting.member) == leader
        else:
            asked = waiting.asked[0] if waiting.asked else leader
            done = waiting.order is Order.TRANSFER and asked != leader
        if done:
            members = self._node.members()
            waiting.future.set_result(tuple(m for m in members if m.member_id == leader))
        return done

    def told(self, leader: str, number: int, told: bytes) -> str | None:
        """The leader's answer; the reason to cut it off, or None."""
        for waiting in self._waiting:
            if waiting.number == number and waiting.asked and waiting.asked[0] == leader:
                try:
                    outcome = decode(told)
                except ValueError as error:
                    return str(error)
                if isinstance(outcome, HeroctlError):
                    fail(waiting.future, outcome)
                elif isinstance(waiting, Renewing) and isinstance(outcome, Renewal):
                    waiting.answer(outcome)
                elif not waiting.future.done():
                    waiting.future.set_result(outcome)
        return None

    def expire(self) -> None:
        """Ends what waited too long."""
        now = self._node.clock.monotonic_s()
        for waiting in self._waiting:
            if waiting.until_s <= now:
                why = f"within {ORDER_TIMEOUT_S if waiting.order else READ_TIMEOUT_S:g} s"
                fail(
                    waiting.future,
                    OutcomeUnknown(f"no answer of the leader {why}", hint=_ASK_MEMBERS)
                    if waiting.asked and waiting.order
                    else NoLeader(f"no leader {why}"),
                )

    def fail(self, error: Callable[[], HeroctlError]) -> None:
        """Ends every order: nobody can carry it out at the moment."""
        self._waiting += self._inbox
        self._inbox.clear()
        for waiting in self._waiting:
            unknown = OutcomeUnknown(error().message, hint=_ASK_MEMBERS)
            fail(waiting.future, unknown if waiting.asked and waiting.order else error())
        self._waiting.clear()

    def end(self, error: Callable[[], HeroctlError]) -> None:
        """Ends every order, and every later one at once: the node stopped."""
        self._ended = error
        self.fail(error)


_ASK_MEMBERS: Final = "heroctl cluster members shows what became of it"


def encode(outcome: Members | Heard | Renewal | HeroctlError) -> bytes:
    """What the leader tells, as bytes for `decode`."""
    if isinstance(outcome, Renewal):
        waiting = [_encode_waiter(each) for each in outcome.waiting]
        return codec.pack_frame([None, list(outcome.alive), list(outcome.may_try), waiting])
    if isinstance(outcome, Heard):
        return codec.pack({_LISTENS: outcome.listens_s, **outcome.ages})
    if isinstance(outcome, HeroctlError):
        return codec.pack([outcome.reason, outcome.message, outcome.hint or ""])
    return codec.pack([[getattr(m, name) for name in _FIELDS] for m in outcome])


def split_renewal(renewal: Renewal) -> Iterator[Renewal]:
    """Split a response whose list of waiters may exceed one frame into parts that do not."""
    start = size_bytes = 0
    for position, waiter in enumerate(renewal.waiting):
        waiter_bytes = len(codec.pack(_encode_waiter(waiter)))
        if size_bytes + waiter_bytes > limits.RENEWAL_BYTES:
            yield Renewal(frozenset({_CONTINUED}), waiting=renewal.waiting[start:position])
            start, size_bytes = position, 0
        size_bytes += waiter_bytes
    yield replace(renewal, waiting=renewal.waiting[start:])


def _encode_waiter(waiter: Waiter) -> list[object]:
    return [waiter.waiter, waiter.lock, waiter.holder, waiter.waited_ms]


def decode(told: bytes) -> Members | Heard | Renewal | HeroctlError:
    """What the leader told; ValueError when it is nothing of the kind."""
    value: Any = codec.unpack(told)
    try:
        if isinstance(value, dict):
            ages = {name: float(age_s) for name, age_s in value.items()}
            return Heard(ages, ages.pop(_LISTENS, 0.0))
        if value and isinstance(value[0], str):
            reason, message, hint = value
            if reason in REJECT_REASONS:
                return CommandRejected(reason, message, hint=hint or None)
            return _ERRORS.get(reason, HeroctlError)(message, hint=hint or None)
        if value and value[0] is None:
            _, alive, may_try, waiting = value
            return Renewal(frozenset(alive), frozenset(may_try), tuple(Waiter(*w) for w in waiting))
        return tuple(_member(row) for row in value)
    except (TypeError, ValueError, KeyError) as error:
        raise ValueError(f"no answer to an order: {error!r}") from error


# In place of an order's number: this is about a write that a node forwarded. Nodes of an older
# release have no order of that number, and pass it over.
WRITE: Final = 0


def encode_refusal(request_id: bytes, error: HeroctlError) -> bytes:
    """What the leader tells the node that forwarded a write which cannot enter the log."""
    return codec.pack([request_id, encode(error)])


def decode_refusal(told: bytes) -> tuple[bytes, HeroctlError]:
    """The request id of the write, and why it was refused; ValueError when it is nothing of the
    kind."""
    value = codec.unpack(told)
    if not (isinstance(value, list) and len(value) == 2 and all(type(v) is bytes for v in value)):
        raise ValueError("no refusal of a write")
    if not isinstance(error := decode(value[1]), HeroctlError):
        raise ValueError("a refusal without a reason")
    return value[0], error


_FIELDS: Final[dict[str, tuple[type, ...]]] = {
    "member_id": (str,),
    "name": (str,),
    "address": (str,),
    "voter": (bool,),
    "connected": (bool,),
    "match_index": (int, type(None)),
    "heard_s": (float, type(None)),
    "version": (str,),
    "leads": (bool,),
}


def _member(row: list[Any]) -> Member:
    if len(row) != len(_FIELDS) or not all(map(isinstance, row, _FIELDS.values())):
        raise ValueError("a member of another shape")
    return Member(**dict(zip(_FIELDS, row, strict=True)))
