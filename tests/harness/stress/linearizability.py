"""Check whether the client operations on one key are linearizable.

This is the search of Wing and Gong with Lowe's memoization ("Testing for linearizability", 2016):
pick an operation that started before any remaining one ended, check its result, and continue. Each
combination of linearized operations and state is visited once. All written values must be distinct.
`started` and `ended` need not be times; they only have to be ordered as the client saw them. Writes
with a known revision must also be linearized in revision order.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace
from enum import Enum
from typing import Final

State = int | None  # The value of the key.
_UNREAD: Final = -1  # Represents every value that was never read.


class Kind(Enum):
    """The kind of a client operation."""

    READ = "read"
    PUT = "put"  # Writes unconditionally.
    CREATE = "create"  # Writes only if the key does not exist.
    DELETE = "delete"  # Is rejected if the key does not exist.


@dataclass(frozen=True, slots=True)
class Operation:
    """One call by one client.

    `accepted` is None if the client never learned the outcome. Such a call may have taken effect at
    any time after its start, or never, and its `ended` is infinite.
    """

    kind: Kind
    value: State  # The value that was read or written.
    started: float
    ended: float
    accepted: bool | None = True
    revision: int | None = None  # Set for a write that was applied.


def is_linearizable(operations: Iterable[Operation]) -> bool:
    """Check whether the operations on one initially absent key are linearizable."""
    calls = _simplify_calls(sorted(operations, key=lambda call: call.started))
    certain = sum(1 << at for at, call in enumerate(calls) if call.ended < math.inf)
    written = [at for at, call in enumerate(calls) if call.revision is not None]
    written.sort(key=lambda at: calls[at].revision or 0)
    visited: set[tuple[int, State]] = set()
    successors: list[tuple[int, State]] = [(0, None)]
    while successors:
        linearized, state = successors.pop()
        if linearized & certain == certain:
            return True
        first_written = next((at for at in written if not linearized >> at & 1), None)
        for successor in _list_successors(calls, linearized, state, first_written):
            if successor not in visited:
                visited.add(successor)
                successors.append(successor)
    return False


def _simplify_calls(calls: Sequence[Operation]) -> list[Operation]:
    """Return equivalent calls that are cheaper to search.

    A write whose value was read took effect before that read ended, and all values that were never
    read are interchangeable.
    """
    read: dict[State, float] = {}
    for call in calls:
        if call.kind is Kind.READ:
            read[call.value] = min(call.ended, read.get(call.value, math.inf))
    return [_simplify_call(call, read) for call in calls]


def _simplify_call(call: Operation, read: dict[State, float]) -> Operation:
    if call.kind not in (Kind.PUT, Kind.CREATE):
        return call
    if call.value not in read:
        return replace(call, value=_UNREAD)
    if call.accepted is None:
        return replace(call, accepted=True, ended=max(read[call.value], call.started))
    return call


def _list_successors(
    calls: Sequence[Operation], linearized: int, state: State, first_written: int | None
) -> list[tuple[int, State]]:
    """Return the search states after one more call with a known outcome, likeliest last.

    A call with an unknown outcome can always be omitted or postponed, unless the very next known
    call depends on its effect. It is therefore only linearized together with that call. All it can
    change for that call is whether the key exists, so the first of several equivalent calls is
    enough.
    """
    successors: list[tuple[int, State]] = []
    candidates = _list_candidates(calls, linearized)
    unknown = [at for at in candidates if calls[at].accepted is None]
    for at in candidates[len(unknown) :]:
        call = calls[at]
        if call.revision is not None and at != first_written:
            continue
        is_consistent, after = _apply_call(call, state)
        if is_consistent and after == state and call.kind is not Kind.PUT:
            # It changes nothing, so linearizing it now is as good as later.
            return [(linearized | 1 << at, state)]
        if is_consistent:
            successors.append((linearized | 1 << at, after))
        elif (other := _find_toggling_call(calls, unknown, state)) is not None:
            is_consistent, after = _apply_call(call, _UNREAD if state is None else None)
            if is_consistent:
                successors.append((linearized | 1 << at | 1 << other, after))
    return successors


def _find_toggling_call(calls: Sequence[Operation], unknown: list[int], state: State) -> int | None:
    """Return the first call in `unknown` that toggles whether the key exists."""
    for at in unknown:
        if (calls[at].kind is Kind.DELETE) == (state is not None):
            return at
    return None


def _list_candidates(calls: Sequence[Operation], linearized: int) -> list[int]:
    """Return the calls that started before any remaining call ended.

    Calls without an end come first, in start order, followed by the others, latest end first.
    """
    candidates: list[int] = []
    first_end = math.inf
    for at in range((~linearized & linearized + 1).bit_length() - 1, len(calls)):
        call = calls[at]
        if linearized >> at & 1:
            continue
        if call.started > first_end:
            break
        candidates.append(at)
        first_end = min(first_end, call.ended)
    return sorted(candidates, key=lambda at: -calls[at].ended)


def _apply_call(call: Operation, state: State) -> tuple[bool, State]:
    """Return whether the call's result is consistent with `state`, and the next state."""
    match call.kind:
        case Kind.READ:
            return call.value == state, state
        case Kind.PUT:
            return True, call.value
        case Kind.CREATE:
            succeeds = state is None
            return call.accepted in (None, succeeds), call.value if succeeds else state
        case Kind.DELETE:
            succeeds = state is not None
            return call.accepted in (None, succeeds), None
