"""Put the release of a contended lock and its next acquisition into one log entry.

While a lock changes hands quickly, the leader invites the waiter behind each new holder to send its
attempt in advance, and holds that attempt back until the holder's release enters the log. Only the
order of commands changes. The state machine still decides each of them, and to the waiter an
invitation is an ordinary turn.
"""

from __future__ import annotations

from typing import Final

from ...base.deferred import dataclass
from ...state.envelope import KIND_OFFSET, decode_body
from ...state.lock_commands import DropLocks, TakeLock
from .lock_queues import Claim, LockWaitQueues
from .waiter_ids import compute_lease_prefix

HANDOFF_S: Final = 0.1  # An attempt waits this long for the release, and then fails as a conflict.
# With these limits, all held attempts fit into one entry. Any valid attempt is small enough.
_HANDOFFS_MAX: Final = 64
_ATTEMPT_BYTES_MAX: Final = 2048


@dataclass(slots=True)
class _Handoff:
    """The coming handoff of one lock, from the holder of `lease` to the next waiter."""

    lease: bytes
    next_prefix: bytes  # The next waiter's leases begin with this.
    until_s: float
    is_released: bool = False
    attempt: bytes = b""  # The next waiter's command, while it is held back.


class Handoffs:
    """The handoffs of one leader's term. Only `expects` is thread-safe.

    A held attempt counts as sent, so its node resends or fails it if the leader changes.
    """

    def __init__(self, queues: LockWaitQueues) -> None:
        self._queues = queues
        self._handoffs: dict[str, _Handoff] = {}

    @property
    def has_pending(self) -> bool:
        return bool(self._handoffs)

    def expects(self, name: str, lease: bytes) -> bool:
        """Check whether an attempt with this lease may follow the current holder's release."""
        handoff = self._handoffs.get(name)
        return handoff is not None and lease.startswith(handoff.next_prefix)

    def hold_early_attempts(self, commands: list[bytes], now_s: float) -> list[bytes]:
        """Return the commands that enter the log now, and take note of the releases among them."""
        if not self._handoffs and self._queues.is_empty:
            return commands
        admitted = []
        for command in commands:
            kind = command[KIND_OFFSET]
            if kind == DropLocks.kind:
                [locks] = decode_body(command)
                for name, lease in locks:
                    handoff = self._handoffs.get(name)
                    if handoff is not None and handoff.lease == lease:
                        handoff.is_released = True
            if kind != TakeLock.kind or self._admit(command, now_s):
                admitted.append(command)
        return admitted

    def take_due_attempts(self, now_s: float) -> list[bytes]:
        """Return the held attempts whose wait is over."""
        attempts = []
        for name, handoff in list(self._handoffs.items()):
            if handoff.attempt and handoff.is_released:
                self._admit(handoff.attempt, now_s)
            elif handoff.until_s <= now_s:
                del self._handoffs[name]
            else:
                continue
            if handoff.attempt:
                attempts.append(handoff.attempt)
        return attempts

    def _admit(self, attempt: bytes, now_s: float) -> bool:
        """Return whether an attempt enters the log now, and if so prepare the handoff after it."""
        name, lease, holder, *_ = decode_body(attempt)
        previous = self._handoffs.get(name)
        if previous is not None:
            if not self.expects(name, lease) or previous.attempt not in (b"", attempt):
                return True
            if not previous.is_released and len(attempt) <= _ATTEMPT_BYTES_MAX:
                previous.attempt = attempt
                return False
            del self._handoffs[name]
        successor = self._queues.find_successor(name, Claim(lease, holder))
        if successor is not None and len(self._handoffs) < _HANDOFFS_MAX:
            prefix = compute_lease_prefix(successor)
            self._handoffs[name] = _Handoff(lease, prefix, now_s + HANDOFF_S)
            if previous is not None:  # After a long hold, an early attempt would only fail.
                self._queues.invite(successor, now_s)
        return True
