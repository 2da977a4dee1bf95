"""Locks, leader elections and scheduled tasks for a process that embeds a node."""

from __future__ import annotations

import os
from typing import TYPE_CHECKING

from ..errors import UsageError
from ..services.accessors import CatalogueParts
from ..services.coordination.api import CoordinationMixin

if TYPE_CHECKING:
    from collections.abc import Callable
    from concurrent.futures import Future

    from ..client.documents import Part
    from ..locks.election import Election
    from ..services.access_control.authorization import Actor
    from ..services.catalogue import Catalogue
    from ..services.coordination.locks import Leases
    from ..services.coordination.tasks import Tasks
    from ..state.commands import Command
    from ..state.outcome import Outcome


class NodeCoordination(CoordinationMixin, CatalogueParts):
    """The part of `ControlPlane` that provides locks, elections and scheduled tasks."""

    def __init__(self, catalogue: Catalogue, node: str) -> None:
        super().__init__(catalogue)
        self._node_name = node
        self._has_closed_locks = False

    @property
    def _holder_name(self) -> str:
        return f"{self._node_name}, pid {os.getpid()}"

    if TYPE_CHECKING:
        # The commands of a `Cluster` have this union type, although a node builds no Part.
        def submit(
            self, command: Command | Part, actor: Actor = ..., request_id: bytes | str | None = None
        ) -> Future[Outcome]: ...

    def _get_lock_service(self) -> Leases:
        return self._leases

    def _get_task_service(self) -> Tasks:
        if self._is_closing:
            raise UsageError("this control plane is closed")
        return self.tasks

    def _close_locks(self, on_overrun: Callable[[], None] = lambda: None) -> float:
        user_code_ended_s = super()._close_locks(on_overrun)
        self._has_closed_locks = True
        return user_code_ended_s

    def _register_election(self, election: Election) -> None:
        super()._register_election(election)
        if self._has_closed_locks:  # Its thread would retry forever, because a node never reopens.
            election._withdraw_candidacy()
