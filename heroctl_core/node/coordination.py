"""Locks, leader elections and scheduled tasks for a process that embeds a node."""

from __future__ import annotations

import os
from typing import TYPE_CHECKING

from ..catalogue.accessors import CatalogueParts
from ..catalogue.coordination import CoordinationMixin
from ..errors import UsageError

if TYPE_CHECKING:
    from ..catalogue.catalogue import Catalogue
    from ..catalogue.locks import Leases
    from ..catalogue.tasks import Tasks


class NodeCoordination(CoordinationMixin, CatalogueParts):
    """The part of `ControlPlane` that provides locks, elections and scheduled tasks."""

    def __init__(self, catalogue: Catalogue, node: str) -> None:
        super().__init__(catalogue)
        self._holder_name = f"{node}, pid {os.getpid()}"

    def _get_lock_service(self) -> Leases:
        return self.leases

    def _get_task_service(self) -> Tasks:
        if self._is_closing:
            raise UsageError("this control plane is closed")
        return self.tasks
