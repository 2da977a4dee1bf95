"""The read path: an optional read barrier, followed by a lookup in this node's state.

A node without the cluster's state refuses stale reads too, because it would answer as an empty
cluster. The exception is an empty founder without `recover`, until it meets a cluster that was
founded without it. Alerts keep working, and so do the status, the metrics and the stale list of
members where they need no token.
"""

from __future__ import annotations

import inspect
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from contextlib import contextmanager
from contextvars import ContextVar
from enum import Enum
from typing import TYPE_CHECKING, Any, Final, Literal, TypeVar

from ..base.codec import unpack
from ..base.quoting import quote
from ..base.threads.cancellation import iter_cancellable
from ..base.threads.deadlines import limit_wait
from ..errors import NoLeader, NotApplied, UsageError
from ..raft.interface import READ_TIMEOUT_S, Replicator, make_read_timeout_error
from ..state.audit import Audit
from ..state.extensions import PREFIX
from .access_control.authorization import Actor, check_actor_type, list_read_denials
from .resources.selectors import can_match_under, matches_all_under
from .values import check_type as check_type

if TYPE_CHECKING:
    from ..state.machine import StateMachine
    from ..state.view import View

Consistency = Literal["linearizable", "stale"]
Fields = dict[str, Any]
StoredRow = tuple[str, bytes]  # The name of a row, and the row as it is stored.
T = TypeVar("T")
F = TypeVar("F", bound=Callable[..., object])

_GRACE_S: Final = 1.0
STATE_MISSING: Final = "this node has not received the cluster's state, or is still loading it"


class _PrivateConsistency(Enum):
    """The consistency levels that only the node's own code can name."""

    LOCAL = "local"


# Read whatever this node has, even nothing. This is for services that must work before the state
# arrives, such as the status and alerts, and for guesses that the state machine checks.
LOCAL: Final = _PrivateConsistency.LOCAL
ReadLevel = Consistency | _PrivateConsistency


READ_GUARANTEES: Final = f"""\
By default the call waits at most {READ_TIMEOUT_S:g} s for a quorum to confirm that the result
includes every write acknowledged before the call. With consistency="stale" it reads this node's
local state immediately, or raises NoLeader if the node has yet to receive or load that state.

It raises Denied if the actor is not permitted, and NotFound if a requested row does not exist; both
are a CommandRejected. It raises NotApplied, or its subclass NoLeader or ReadOnly, if no quorum
responds: retry, or use a stale read."""


def append_to_docstring(text: str, function: F) -> F:
    function.__doc__ = f"{inspect.cleandoc(function.__doc__ or '')}\n\n{text}"
    return function


def document_read(function: F) -> F:
    """Decorate a public read method, adding the common read guarantees to its docstring."""
    return append_to_docstring(READ_GUARANTEES, function)


class PinnedView:
    """Makes several reads, such as the pages of a list, share the view that the first one takes."""

    def __init__(self) -> None:
        self.view: View | None = None

    @contextmanager
    def activate(self) -> Iterator[None]:
        """Make `StateReader.view` return the shared view within this block, on this thread."""
        token = _PINNED_VIEW.set(self)
        try:
            yield
        finally:
            _PINNED_VIEW.reset(token)


_PINNED_VIEW: Final[ContextVar[PinnedView | None]] = ContextVar("pinned_view", default=None)


class StateReader:
    """Read access to the replicated state at a chosen consistency level. Thread-safe."""

    def __init__(self, replicator: Replicator, deadline_s: float = READ_TIMEOUT_S) -> None:
        self._replicator = replicator
        self._deadline_s = deadline_s

    def wait_for_barrier(self, consistency: Consistency) -> None:
        """Block until this node has applied every write acknowledged before the call.

        For "stale" this returns immediately.

        Raises:
            NotApplied: The cluster has no leader or no quorum, or this node is missing its state.
        """
        self._prepare_read(consistency)

    def _prepare_read(self, consistency: ReadLevel) -> StateMachine:
        """Return the state machine to read from, once it satisfies the consistency level."""
        if consistency == "linearizable":
            wait_until_current(self._replicator, self._deadline_s)
        elif consistency is LOCAL:
            return self._replicator.machine
        elif consistency != "stale":
            raise UsageError(
                f'consistency is {quote(consistency)}, allowed: "linearizable", "stale"'
            )
        return require_complete_state(self._replicator.machine)

    def catch_up(self) -> Future[int]:
        """Start a read barrier; the future completes once all earlier commits are applied."""
        return self._replicator.read_barrier()

    def get_age_s(self) -> float:
        """Return the seconds by which this node may be behind, or infinity if that is unknown."""
        return self._replicator.get_age_s()

    def clock_ms(self) -> int:
        """Return the cluster's wall-clock time in Unix milliseconds."""
        return self._replicator.clock_ms()

    def find(self, kind: str, key: str, consistency: ReadLevel) -> Fields | None:
        """Return the decoded row with this key, or None if it does not exist."""
        machine = self._replicator.machine
        if consistency != "stale" or machine.is_incomplete:  # The hot path skips the call.
            machine = self._prepare_read(consistency)
        row = machine.get(kind, key)
        return None if row is None else unpack(row)

    def fingerprint(self, kind: str) -> int:
        """Return a number that changes whenever the table `kind` changes on this node."""
        return self._replicator.machine.fingerprint(kind)

    def count(self, kind: str) -> int:
        """Return the number of rows in the table `kind` on this node."""
        return self._replicator.machine.count(kind)

    def view(self, consistency: ReadLevel) -> View:
        """Return a point-in-time view of all tables, which later writes do not change."""
        pinned = _PINNED_VIEW.get() or PinnedView()
        if pinned.view is None:
            take_view = self._prepare_read(consistency).view
            pinned.view = call_between_entries(self._replicator, take_view, self._deadline_s)
        return pinned.view

    def read_audit_log(self, consistency: Consistency) -> Audit:
        """Return a copy of the audit log."""
        copy = self._prepare_read(consistency).audit.copy
        return call_between_entries(self._replicator, copy, self._deadline_s)

    def select(
        self,
        kind: str,
        consistency: ReadLevel,
        prefix: str = "",
        after: str | None = None,
        before: str | None = None,
    ) -> Iterator[StoredRow]:
        """Return the keys and rows of one revision in key order, descending if `before` is set."""
        view = self.view(consistency)
        if kind not in view.tables:  # This node has neither the extension nor any of its rows.
            return iter(())
        return iter_cancellable(view.by_name(kind, prefix, after, before))

    def peek_range(
        self, kind: str, prefix: str, after: str | None, limit: int
    ) -> tuple[list[StoredRow], int] | None:
        """Make a stale read of a few rows without blocking; see `CommittedState.peek_range`."""
        return self._prepare_read("stale")._peek_range(kind, prefix, after, limit)


def require_complete_state(machine: StateMachine) -> StateMachine:
    """Return `machine`, unless a caller would mistake it for an empty or much older cluster.

    Raises:
        NoLeader: The node is joining, recovering or replaying its log; see
        raft/consensus/completeness.py.
    """
    if machine.is_incomplete:
        message, hint = machine.refusal or (STATE_MISSING, "use another node")
        raise NoLeader(message, hint=hint)
    return machine


def wait_until_current(replicator: Replicator, deadline_s: float = READ_TIMEOUT_S) -> None:
    """Block until this node has applied every acknowledged write, or raise NotApplied."""
    timeout_s = limit_wait(deadline_s + _GRACE_S)
    try:
        replicator.read_barrier().result(timeout_s)
    except TimeoutError as error:
        raise make_read_timeout_error(min(timeout_s, deadline_s)) from error


def call_between_entries(replicator: Replicator, function: Callable[[], T], deadline_s: float) -> T:
    """Call `function` on the Raft thread, between log entries, and return its result.

    Raises:
        NotApplied: The engine did not respond within `deadline_s`.
    """
    deadline_s = limit_wait(deadline_s)
    try:
        return replicator.call(function).result(deadline_s)
    except TimeoutError as error:
        raise NotApplied(
            f"this node's engine did not respond within {deadline_s:g} s",
            hint="its disk may be stalled: check its log, and use another node",
        ) from error


def check_limit(limit: object) -> None:
    """Raise UsageError unless `limit` is None or an integer from 1 to 2^63 - 1."""
    if limit is not None and (type(limit) is not int or not 1 <= limit < 1 << 63):
        raise UsageError(f"limit is {quote(limit)}, not an integer from 1 to {(1 << 63) - 1}")


def validate_page_arguments(prefix: object, after: object, limit: object) -> None:
    """Raise UsageError if a pagination argument is invalid."""
    check_type("prefix", prefix, str)
    check_type("after", after, str | None)
    check_limit(limit)


def may_list_any(actor: Actor, resource: str) -> bool:
    """Return whether the actor may list or read at least some names of a resource type."""
    check_actor_type(actor)
    if "*" in list_read_denials(actor, resource):
        return False
    return actor.operator or any(actor.may_some(action, resource) for action in ("list", "read"))


def may_see_table(actor: Actor, collection: str) -> bool:
    """Return whether the actor may know that the table `collection` exists.

    Built-in tables are visible to all callers. An extension's table requires permission to see that
    extension.
    """
    name = collection.removeprefix(PREFIX)
    return name == collection or actor.may_see("extension", name)


def check_list_permission(actor: Actor, resource: str, prefix: str = "") -> None:
    """Raise CommandRejected unless the actor may see at least some names of a resource type.

    For secrets and settings, some of these names must start with `prefix`. A program would
    otherwise take a forbidden prefix for an empty one, and run without its configuration.
    """
    if not may_list_any(actor, resource):
        raise actor.build_denial(f"list {resource}")
    if not prefix or actor.operator or resource not in ("secret", "setting"):
        return
    is_hidden = any(matches_all_under(glob, prefix) for glob in list_read_denials(actor, resource))
    for action in ("read", "list"):
        rules = [r for p in actor.policies for r in p.rules if r.covers_action(action, resource)]
        is_allowed = any(r.effect != "deny" and can_match_under(r.name, prefix) for r in rules)
        is_denied = any(r.effect == "deny" and matches_all_under(r.name, prefix) for r in rules)
        if is_allowed and not is_denied and not is_hidden:
            return
    raise actor.build_denial(f"read any {resource} under {quote(prefix)}")


def check_prefix_is_granted(actor: Actor, resource: str, prefix: str) -> None:
    """Raise CommandRejected unless a rule was written for `prefix`, so that it can be called empty.

    A rule such as `*-staging` can match under any prefix, but says nothing about the other names.
    """
    rules = (rule for policy in actor.policies for rule in policy.rules if rule.effect != "deny")
    globs = [r.name for r in rules if any(r.covers_action(a, resource) for a in ("read", "list"))]
    if not actor.operator and not any(
        glob.startswith(prefix) or matches_all_under(glob, prefix) for glob in globs
    ):
        raise actor.build_denial(f"read every {resource} under {quote(prefix)}, and sees none")
