"""The outcome of applying a command: a value that is the same on every node, not an exception."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class Stamp:
    """The position and time of a command in the Raft log.

    Attributes:
        index: The log index of the entry.
        time_ms: The leader's time for the entry, in Unix milliseconds. The state machine never lets
            its own time decrease.
    """

    index: int
    time_ms: int


@dataclass(frozen=True, slots=True)
class Applied:
    """The outcome of a command that took effect.

    Attributes:
        revision: The state revision right after the command.
    """

    revision: int


@dataclass(frozen=True, slots=True)
class Rejected:
    """The outcome of a command that was rejected and had no effect.

    Attributes:
        reason: A machine-readable code, which is one of errors.REJECT_REASONS.
        message: The explanation for the caller.
        revision: The state revision at which the command was rejected.
    """

    reason: str
    message: str
    revision: int


Outcome = Applied | Rejected
