"""Observe what keeps a node with `cluster.recover` from recovering, now or after a loss."""

from __future__ import annotations

from collections.abc import Callable

from ...alerts.facts import RecoveryFacts
from ...raft.generations.rules import Hold
from ...raft.runtime import Runtime


class RecoveryMonitor:
    """The source of the facts for `recovery_blocked`. Only one thread may use it at a time."""

    def __init__(
        self,
        runtime: Runtime,
        get_sign_obstacle: Callable[[], Hold | None],
        get_uptime_s: Callable[[], float],
    ) -> None:
        self._runtime = runtime
        self._get_sign_obstacle = get_sign_obstacle
        self._get_uptime_s = get_uptime_s
        self._unblocked_s = 0.0  # The uptime at which the node was last seen not to wait.

    def gather_facts(self) -> RecoveryFacts:
        """Return the current facts. A wait continues when only its reason changes."""
        uptime_s = self._get_uptime_s()
        wait = find_recovery_wait(self._runtime)
        if wait is None:
            self._unblocked_s = uptime_s
        return RecoveryFacts(wait, uptime_s - self._unblocked_s, self._get_sign_obstacle())


def find_recovery_wait(runtime: Runtime) -> Hold | None:
    """Return why the node has no state, or has not confirmed the state that it has restored."""
    note = runtime.generations.confirmation_note
    if note is not None and runtime.status().fencing == "unconfirmed":
        reason, _, hint = note.partition("; ")
        return Hold(reason, hint or "wait for the destinations to respond")
    return runtime.generations.hold
