"""State machines that report each applied command to a record shared by all nodes.

The record checks that a request takes effect at only one log index, and that every node that
applies an entry gets the same result, including after restarts.
"""

from __future__ import annotations

from bisect import bisect_right
from dataclasses import dataclass, field
from typing import NamedTuple, TypeVar

from heroctl_core.base import codec
from heroctl_core.state.envelope import decode_parts, read_request_id
from heroctl_core.state.machine import DumpState, StateMachine
from heroctl_core.state.outcome import Applied, Outcome, Stamp

from ..stress.linearizability import State

M = TypeVar("M", bound=StateMachine)


class Result(NamedTuple):
    """The outcome of a command, and the revision and jobs fingerprint after it."""

    outcome: Outcome
    revision: int
    fingerprint: int


class Effect(NamedTuple):
    """The single point at which a request changed the state."""

    at: int  # The log index.
    revision: int


@dataclass(slots=True)
class AppliedCommands:
    """A record of all applied commands. `violation` describes an inconsistency, if any."""

    violation: str | None = None
    effects: dict[bytes, Effect] = field(default_factory=dict)  # By request id.
    acknowledged: list[int] = field(default_factory=list)  # Revisions returned to clients.
    _results: dict[tuple[int, int], Result] = field(default_factory=dict)
    _values: dict[str, tuple[list[int], list[State]]] = field(default_factory=dict)

    def record_command(
        self,
        machine: StateMachine,
        position: tuple[int, int],
        command: bytes,
        outcome: Outcome,
        before: int,
    ) -> None:
        """Record that `machine` applied a command while it was at revision `before`.

        `position` is the index of the entry and the number of the command within it.
        """
        now = Result(outcome, machine.revision, machine.fingerprint("jobs"))
        known = self._results.setdefault(position, now)
        if known != now:
            self.violation = (
                f"command {position[1]} at index {position[0]} gave {now}, elsewhere {known}"
            )
        elif known is now and now.revision > before:
            self._record_effect(machine, Effect(position[0], now.revision), command)

    def _record_effect(self, machine: StateMachine, effect: Effect, command: bytes) -> None:
        request_id = read_request_id(command)
        known = self.effects.setdefault(request_id, effect)
        if known != effect:
            self.violation = (
                f"request {request_id.hex()[:8]} took effect twice: {known} and {effect}"
            )
        key = str(decode_parts(command)[-1][0])  # The name of the job.
        revisions, values = self._values.setdefault(key, ([], []))
        revisions.append(effect.revision)
        values.append(read_job_value(machine, key))

    def value_at(self, key: str, revision: int) -> State:
        """Return the value of a key at a revision."""
        revisions, values = self._values.get(key, ([], []))
        at = bisect_right(revisions, revision)
        return values[at - 1] if at else None

    def acknowledge(self, request_id: bytes, outcome: Applied) -> str | None:
        """Record an acknowledgement, and return the violation that it reveals, or None."""
        effect = self.effects.get(request_id)
        self.acknowledged.append(outcome.revision)
        if effect is None:
            return f"request {request_id.hex()[:8]} was acknowledged and had no effect"
        if effect.revision != outcome.revision:
            return f"revision {outcome.revision} was acknowledged, it was {effect.revision}"
        return None


class WatchedMachine(StateMachine):
    """A real state machine that reports each applied command to `watched`."""

    watched: AppliedCommands | None = None
    _position = (0, 0)

    def apply(self, command: bytes, stamp: Stamp) -> Outcome:
        before = self.revision
        (index, number) = self._position
        self._position = (stamp.index, number + 1 if stamp.index == index else 0)
        outcome = super().apply(command, stamp)
        if self.watched is not None:
            self.watched.record_command(self, self._position, command, outcome, before)
        return outcome


def load_dump(machine: M, state: DumpState) -> M:
    """Load a Raft snapshot into `machine` and return the machine."""
    view = state.view
    machine.load_dump(
        view.rows(),
        state.requests.to_bytes(),
        state.audit.to_bytes(),
        revision=view.revision,
        epoch=view.epoch,
        time_ms=view.time_ms,
        versions=view.versions,
    )
    return machine


def read_job_value(machine: StateMachine, key: str) -> State:
    """Return the value of a simulated job, which is the number of the call that wrote it."""
    row = machine.get("jobs", key)
    return None if row is None else int(codec.unpack(codec.unpack(row)["spec"]))
