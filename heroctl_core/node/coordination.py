"""Locks, leader elections and scheduled tasks for a process that embeds a node."""

from __future__ import annotations

import os
from typing import TYPE_CHECKING

from ..catalogue.accessors import CatalogueParts
from ..catalogue.coordination.api import CoordinationMixin
from ..errors import UsageError

if TYPE_CHECKING:
    from concurrent.futures import Future

    from ..catalogue.access_control.authorization import Actor
    from ..catalogue.catalogue import Catalogue
    from ..catalogue.coordination.locks import Leases
    from ..catalogue.coordination.tasks import Tasks
    from ..client.documents import Part
    from ..state.commands import Command
    from ..state.outcome import Outcome


class NodeCoordination(CoordinationMixin, CatalogueParts):
    """The part of `ControlPlane` that provides locks, elections and scheduled tasks."""

    def __init__(self, catalogue: Catalogue, node: str) -> None:
        super().__init__(catalogue)
        self._node_name = node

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
