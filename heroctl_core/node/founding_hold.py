"""Keep an empty member from founding a cluster while its backups exist, or may exist.

The member still joins a cluster of its peers. It checks the destinations again and again, so that
the hold ends after an outage, or once an operator has set the backups aside.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from typing import TYPE_CHECKING, Final

from ..base.threads.cancellation import cancellation_scope
from ..errors import Interrupted, NodeFault, StorageError
from ..raft.generations.rules import Hold
from .existing_backups import find_existing_backups
from .restores.engine_calls import call_on_engine

if TYPE_CHECKING:
    from ..base.clock import Clock
    from ..config.model import Config
    from ..raft.runtime import Runtime

_FIRST_DELAY_S: Final = 1.0
_LONGEST_DELAY_S: Final = 30.0


def find_founding_hold(config: Config) -> Hold | None:
    """Return why an empty member must not found a cluster, or None if it may."""
    try:
        backups = find_existing_backups(config)
    except StorageError as error:
        return Hold(error.message, f"{error.hint}; this node then continues by itself")
    if backups is None:
        return None
    advice = backups.advise(is_running=True)
    return Hold(backups.describe(), f"if a member still has its data, start it; {advice}")


class FoundingHold:
    """The hold of one member. Only one thread may call `check_if_due`."""

    def __init__(self, runtime: Runtime, get_config: Callable[[], Config], clock: Clock) -> None:
        """Hold `runtime`, which must not have started yet."""
        self._runtime = runtime
        self._get_config = get_config
        self._clock = clock
        self._delay_s = _FIRST_DELAY_S
        self._due_s = clock.monotonic_s() + self._delay_s
        # The reason is shown only at the next check. A member that replaces a lost disk has joined
        # its peers by then, and must not advise a restore.
        runtime.set_hold(Hold())

    def check_if_due(self) -> None:
        """Read the destinations again, with exponential backoff, and update or end the hold."""
        runtime = self._runtime
        if runtime.generations.hold is None or self._clock.monotonic_s() < self._due_s:
            return
        with suppress(Interrupted, NodeFault), cancellation_scope(self._raise_if_needless):
            try:
                hold = find_founding_hold(self._get_config())
            finally:
                self._delay_s = min(2 * self._delay_s, _LONGEST_DELAY_S)
                self._due_s = self._clock.monotonic_s() + self._delay_s
            call_on_engine(runtime, lambda: runtime.set_hold(hold))

    def _raise_if_needless(self) -> None:
        self._runtime.check_running()
        if self._runtime.header is not None:
            raise Interrupted("this node has joined a cluster")
