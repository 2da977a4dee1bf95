"""Operator commands that resolve a split-brain conflict between generations.

A generation is one Raft history; each offline restore starts a new one. It is unconfirmed until
most of the old voters have left the old cluster for it, or they are declared destroyed and a check
finds no rival. If it meets an old cluster that still has a quorum, or another restore, an
unconfirmed generation becomes contested, which means read-only. The operator then either resumes it
and keeps its state, or yields: the node sets its state aside and joins the other generation.
"""

from __future__ import annotations

import math
import time
from collections.abc import Callable
from typing import TYPE_CHECKING, Final, TypeVar

from ...base.clock import Clock
from ...errors import RecoveryError
from ...raft.generations.messages import CONTESTED_HINT
from ...raft.interface import Mode
from ...services.backup_records.last_loss import follows_final_sign
from .engine_calls import call_on_engine

if TYPE_CHECKING:
    from ...raft.runtime import Runtime

T = TypeVar("T")

_DECISION_TIMEOUT_S: Final = 20.0
# A machine that is switched off neither accepts nor refuses a connection, so limit the wait for it.
_PROBE_TIMEOUT_S: Final = 3.0


class GenerationConflicts:
    """A resolver of generation conflicts on one running node. It is thread-safe."""

    def __init__(self, runtime: Runtime, cluster: str, clock: Clock) -> None:
        self._runtime = runtime
        self._cluster = cluster
        self._clock = clock

    def resume(self, *, others_destroyed: bool) -> None:
        """Resume service after a generation conflict, or raise RecoveryError if it persists.

        With `others_destroyed`, this node's generation counts as confirmed.
        """
        from ...raft.generations import operator_decisions

        runtime = self._runtime
        clock = self._clock
        self._probe_conflicting_nodes()
        self._on_engine(
            lambda: operator_decisions.resume_generation(
                runtime.generations, clock.monotonic_s(), others_destroyed=others_destroyed
            )
        )
        self.wait_until_resumed()

    def is_confirmed(self) -> bool:
        """Return whether this node's generation needs no confirmation."""
        return self._on_engine(lambda: self._runtime.generations.confirmed)

    def check_not_read_only(self) -> None:
        """Raise RecoveryError if this node is read-only, although its restore is confirmed.

        The declaration that confirmed the restore must not end a later conflict. A start script may
        repeat it, and the rival is then a successor that may still be running.
        """
        status = self._runtime.status()
        if status.fencing == "contested":
            raise RecoveryError(
                "this restore is already confirmed, but the node is contested, and stays read-only",
                hint="heroctl status names the other cluster; to keep this node's state, stop that "
                "cluster, then run: heroctl cluster resume",
            )
        if status.mode is Mode.READ_ONLY:
            raise RecoveryError(
                "this restore is already confirmed, but the node is read-only",
                hint="heroctl status shows why; without a quorum, start the other members",
            )

    def confirm(
        self, restore_id: str, *, overrides_conflict: bool, lock_pause_s: float = math.inf
    ) -> None:
        """Confirm the generation `restore_id`, or raise RecoveryError and change nothing.

        A contested node is confirmed only with `overrides_conflict`, and only if a new probe finds
        no conflicting node.

        A restored cluster grants no locks while clients may still hold those of the old cluster. If
        the caller knows that the old locks expire within `lock_pause_s`, that pause is shortened.
        """
        from ...raft.generations import operator_decisions

        generations = self._runtime.generations

        def confirm_on_engine() -> None:
            header = generations.directory.header
            is_contested = generations.contested is not None or generations.was_contested
            is_replaced = header is None or header.restore_id != restore_id
            if is_replaced or (is_contested and not overrides_conflict):
                raise RecoveryError("this node met another cluster", hint="run heroctl status")
            if is_contested or not generations.confirmed:
                is_handover = not overrides_conflict and follows_final_sign(self._runtime.machine)
                operator_decisions.resume_generation(
                    generations,
                    self._clock.monotonic_s(),
                    others_destroyed=True,
                    is_handover=is_handover,
                )
            generations.shorten_lock_pause(lock_pause_s, self._clock.monotonic_s())
            # A node stores its sign of life (its heartbeat at the destinations) only if the status
            # shows it as confirmed. Publish the status now, or a closing node would skip the sign.
            self._runtime.publish_status()

        self._probe_conflicting_nodes()
        self._on_engine(confirm_on_engine)

    def contest(self, restore_id: str, reason: str, *, even_if_confirmed: bool = False) -> bool:
        """Make this node read-only in generation `restore_id`. Return whether this call did so.

        A confirmed generation is left alone, unless `even_if_confirmed` is set. The node stays
        read-only until `resume` or a restart.
        """
        generations = self._runtime.generations

        def contest_on_engine() -> bool:
            header = generations.directory.header
            node = generations.host.node
            is_replaced = header is None or header.restore_id != restore_id
            is_exempt = generations.confirmed and not even_if_confirmed
            if is_replaced or node is None or is_exempt or generations.contested:
                return False
            generations.contest(node, reason)
            return True

        return self._on_engine(contest_on_engine)

    def wait_until_resumed(self) -> None:
        """Wait until the node has probed its peers again. Raise RecoveryError on a conflict."""
        runtime = self._runtime
        deadline_s = time.monotonic() + _DECISION_TIMEOUT_S
        while not self._on_engine(lambda: runtime.generations.is_startup_check_complete):
            if time.monotonic() > deadline_s:
                raise RecoveryError(
                    "; ".join(runtime.status().warnings)
                    or "still waiting for other nodes to respond",
                    hint="start or reconnect those machines; if they are permanently lost: "
                    "heroctl cluster resume --others-destroyed",
                )
            time.sleep(0.02)
        if contested := self._on_engine(lambda: runtime.generations.contested):
            raise RecoveryError(f"contested: {contested}", hint=CONTESTED_HINT)
        # Refresh the status, because the response to the operator's command includes it.
        self._on_engine(runtime.publish_status)

    def _probe_conflicting_nodes(self) -> None:
        """Probe the nodes of conflicting generations and wait briefly for their responses.

        The operator may have just stopped those nodes. Without a new probe, their cached responses
        would show them as running, and the operator's command would be refused.
        """
        from ...raft.generations import operator_decisions

        generations = self._runtime.generations
        clock = self._clock
        if not self._on_engine(
            lambda: operator_decisions.requery_conflicting_nodes(generations, clock.monotonic_s())
        ):
            return
        deadline_s = time.monotonic() + _PROBE_TIMEOUT_S
        while time.monotonic() < deadline_s:
            if self._on_engine(
                lambda: operator_decisions.is_conflict_check_complete(
                    generations, clock.monotonic_s()
                )
            ):
                return
            time.sleep(0.02)

    def yield_to(self, name: str, *, confirm_cluster: str) -> str:
        """Set this node's state aside, start joining the generation of `name`, and report that."""
        from ...raft.generations import operator_decisions

        if confirm_cluster != self._cluster:
            raise RecoveryError(
                f"{confirm_cluster!r} was confirmed, but this is cluster {self._cluster}",
                hint="check that you are on the right machine",
            )
        runtime = self._runtime
        now_s = self._clock.monotonic_s()
        return self._on_engine(
            lambda: operator_decisions.yield_to_generation(runtime.generations, now_s, name)
        )

    def _on_engine(self, function: Callable[[], T]) -> T:
        return call_on_engine(self._runtime, function)
