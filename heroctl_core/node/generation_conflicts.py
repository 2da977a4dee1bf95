"""What an operator decides where generations contest each other, on a node that runs."""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import TYPE_CHECKING, Final, Protocol, TypeVar

from ..base.clock import Clock
from ..errors import RecoveryError

if TYPE_CHECKING:
    from ..raft.runtime import Runtime

T = TypeVar("T")

_SERVES_S: Final = 20.0
_ANSWERS_S: Final = 3.0  # a machine that is off never refuses a connection


class OnEngine(Protocol):
    """Runs a function on the engine's thread; Busy or OutcomeUnknown when that has no time."""

    def __call__(self, function: Callable[[], T], /) -> T: ...


class Contests:
    """Those of one node. Any thread."""

    def __init__(self, runtime: Runtime, on_engine: OnEngine, cluster: str, clock: Clock) -> None:
        self._runtime = runtime
        self._on_engine = on_engine
        self._cluster = cluster
        self._clock = clock

    def end(self, *, others_destroyed: bool) -> None:
        """See resume of server.node_interface.Lifecycle."""
        from ..raft.generations import operator_decisions

        runtime, clock = self._runtime, self._clock
        self._ask_rivals()
        self._on_engine(
            lambda: operator_decisions.resume(
                runtime.generations, clock.monotonic_s(), others_destroyed=others_destroyed
            )
        )
        until = time.monotonic() + _SERVES_S
        while not self._on_engine(lambda: runtime.generations.has_decided):
            if time.monotonic() > until:
                raise RecoveryError(
                    "; ".join(runtime.status().warnings) or "other nodes are still asked",
                    hint="start those nodes or switch them off; if they are destroyed for good: "
                    "heroctl cluster resume --others-destroyed",
                )
            time.sleep(0.02)
        if contested := self._on_engine(lambda: runtime.generations.contested):
            raise RecoveryError(
                f"contested: {contested}", hint="do what it says, then resume once more"
            )
        self._on_engine(runtime.publish)  # the answer is the status

    def _ask_rivals(self) -> None:
        """Returns when it is known whether those who contest this node are still there: what they
        said counts for a while, and the operator may have stopped them at this moment."""
        from ..raft.generations import operator_decisions

        generations, clock = self._runtime.generations, self._clock
        if not self._on_engine(
            lambda: operator_decisions.ask_rivals(generations, clock.monotonic_s())
        ):
            return
        until = time.monotonic() + _ANSWERS_S
        while time.monotonic() < until:
            if self._on_engine(
                lambda: operator_decisions.rivals_answered(generations, clock.monotonic_s())
            ):
                return
            time.sleep(0.02)

    def yield_to(self, name: str, *, confirm_cluster: str) -> str:
        """See server.node_interface.Lifecycle."""
        from ..raft.generations import operator_decisions

        if confirm_cluster != self._cluster:
            raise RecoveryError(
                f"{confirm_cluster!r} was confirmed, this is cluster {self._cluster}",
                hint="check that you are on the right machine",
            )
        runtime, now_s = self._runtime, self._clock.monotonic_s()
        return self._on_engine(
            lambda: operator_decisions.yield_to(runtime.generations, now_s, name)
        )
