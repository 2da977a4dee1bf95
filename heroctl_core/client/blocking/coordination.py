"""Locks, leader election and scheduled tasks for the blocking client."""

from __future__ import annotations

from typing import TYPE_CHECKING

from ...base.properties import atomic_cached_property
from ...catalogue.coordination.api import CoordinationMixin

if TYPE_CHECKING:
    from ..remote_locks import RemoteLocks, RemoteTasks
    from .calls import ClientTransport


class ClientCoordination(CoordinationMixin):
    """The `lock`, `elect` and `task` methods of `CoordinationMixin`, backed by HTTP."""

    _addresses: str
    _background_calls: ClientTransport

    @atomic_cached_property
    def _remote_locks(self) -> RemoteLocks:
        from ..remote_locks import RemoteLocks

        return RemoteLocks(self._background_calls)

    def _identify_cluster(self) -> str:
        return self._addresses

    def _get_lock_service(self) -> RemoteLocks:
        return self._remote_locks

    def _get_task_service(self) -> RemoteTasks:
        return self._remote_tasks

    @atomic_cached_property
    def _remote_tasks(self) -> RemoteTasks:
        from ..remote_locks import RemoteTasks

        return RemoteTasks(self._background_calls)

    def _end_coordination(self) -> None:
        self._close_locks()
        if "_remote_tasks" in vars(self):
            self._remote_tasks.close()
        if "_remote_locks" in vars(self):
            self._remote_locks.close()
