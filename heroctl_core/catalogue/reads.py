"""The way of one read: a barrier when it must not be stale, then this node's rows."""

from __future__ import annotations

import inspect
from collections.abc import Callable
from concurrent.futures import Future
from typing import TYPE_CHECKING, Any, Final, Literal, TypeVar

from ..base.cancellation import while_awaited
from ..base.codec import unpack
from ..base.quoting import quote
from ..errors import NoLeader, NotApplied, UsageError
from ..raft.interface import READ_TIMEOUT_S, Replicator
from ..state.audit import Audit
from ..state.extensions import PREFIX
from .access_control.authorization import Actor, check_actor
from .values import check_type as check_type

if TYPE_CHECKING:
    from ..state.machine import View

Consistency = Literal["linearizable", "stale"]
Fields = dict[str, Any]
T = TypeVar("T")
F = TypeVar("F", bound=Callable[..., object])

_GRACE_S: Final = 1.0


PROMISE: Final = f"""\
By default it waits, at most {READ_TIMEOUT_S:g} s, until a quorum confirms that the answer shows
every write that was acknowledged before the call. With consistency="stale" it reads this node's
copy at once.

Raises CommandRejected for an actor who may not (denied), and where one row is asked for that does
not exist (not_found). NotApplied, of which NoLeader and ReadOnly are kinds, when no quorum answers:
ask again, or take the stale copy."""


def promising(promise: str, function: F) -> F:
    """The function, whose help ends with what all of its kind promise."""
    function.__doc__ = f"{inspect.cleandoc(function.__doc__ or '')}\n\n{promise}"
    return function


def reading(function: F) -> F:
    """Marks a call that reads."""
    return promising(PROMISE, function)


class Reader:
    """Reads rows for actors. Any thread."""

    def __init__(self, replicator: Replicator, deadline_s: float = READ_TIMEOUT_S) -> None:
        self._replicator = replicator
        self._deadline_s = deadline_s

    def barrier(self, consistency: Consistency) -> None:
        """Returns when this node shows every write that was acknowledged before the call; at once
        for "stale". Raises ReadOnly or NoLeader."""
        if consistency == "stale":
            return
        if consistency != "linearizable":
            raise UsageError(
                f'consistency is {quote(consistency)}, allowed: "linearizable", "stale"'
            )
        try:
            self.catch_up().result(self._deadline_s + _GRACE_S)
        except TimeoutError as error:
            raise NoLeader(f"no leader confirmed the read within {self._deadline_s:g} s") from error

    def catch_up(self) -> Future[int]:
        """The barrier for who must not wait: see Replicator.read_barrier."""
        return self._replicator.read_barrier()

    def clock_ms(self) -> int:
        """The real time; see Replicator.clock_ms."""
        return self._replicator.clock_ms()

    def find(self, kind: str, key: str, consistency: Consistency) -> Fields | None:
        """The decoded row, or None."""
        if consistency != "stale":  # those are asked for by the hundred thousand
            self.barrier(consistency)
        row = self._replicator.machine.get(kind, key)
        return None if row is None else unpack(row)

    def fingerprint(self, kind: str) -> int:
        """That of all rows of a kind, as they are here now."""
        return self._replicator.machine.fingerprint(kind)

    def view(self, consistency: Consistency) -> View:
        """Everything at one revision."""
        self.barrier(consistency)
        view = self._replicator.machine.view
        return between_entries(self._replicator, view, self._deadline_s)

    def audit(self, consistency: Consistency) -> Audit:
        """A copy of the audit log."""
        self.barrier(consistency)
        copy = self._replicator.machine.audit.copy
        return between_entries(self._replicator, copy, self._deadline_s)

    def page(
        self,
        kind: str,
        prefix: str,
        after: str | None,
        limit: int | None,
        consistency: Consistency,
        make: Callable[[str, bytes], T | None],
        before: str | None = None,
    ) -> list[T]:
        """The first `limit` values that `make` gives for the rows behind `after`, or the last ones
        for those in front of `before`, by key."""
        found: list[T] = []
        for key, row in while_awaited(self.view(consistency).by_name(kind, prefix, after, before)):
            value = make(key, row)
            if value is not None:
                found.append(value)
                if len(found) == limit:
                    break
        return found if before is None else found[::-1]


def between_entries(replicator: Replicator, look: Callable[[], T], deadline_s: float) -> T:
    """What `look` gives on the engine's thread; NotApplied when that does not answer."""
    try:
        return replicator.call(look).result(deadline_s)
    except TimeoutError as error:
        raise NotApplied(
            f"this node's engine did not answer within {deadline_s:g} s",
            hint="its disk may hang: see its log, and ask another node",
        ) from error


def check_limit(limit: object) -> None:
    """Raises UsageError for a limit that is no number from 1 to 2^63 - 1 (None: no limit)."""
    if limit is not None and (type(limit) is not int or not 1 <= limit < 1 << 63):
        raise UsageError(f"limit is {quote(limit)}, not a number from 1 to {(1 << 63) - 1}")


def check_page(prefix: object, after: object, limit: object) -> None:
    """Raises UsageError for what names no part of a list."""
    check_type("prefix", prefix, str)
    check_type("after", after, str | None)
    check_limit(limit)


def may_list_any(actor: Actor, resource: str) -> bool:
    """Whether the actor may see something of a resource, if it is there."""
    check_actor(actor)
    return actor.operator or any(actor.may_some(action, resource) for action in ("list", "read"))


def may_see_table(actor: Actor, collection: str) -> bool:
    """Return whether the actor may learn that a collection exists. Only extensions are private."""
    name = collection.removeprefix(PREFIX)
    return name == collection or actor.may_see("extension", name)


def may_list(actor: Actor, resource: str) -> None:
    """Raises CommandRejected denied for an actor whom no rule lets see anything of a resource."""
    if may_list_any(actor, resource):
        return
    raise actor.denied(f"list {resource}")
