"""Locks, leader election and scheduled tasks for the blocking client."""

from __future__ import annotations

from contextlib import AbstractContextManager, nullcontext
from typing import TYPE_CHECKING

from ...base.properties import atomic_cached_property
from ...services.coordination.api import CoordinationMixin

if TYPE_CHECKING:
    from ...base.threads.process_end import AutoCloser
    from ..remote_locks import RemoteLocks, RemoteTasks
    from .calls import ClientTransport


class RemoteCoordination(CoordinationMixin):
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


class ClientCoordination(RemoteCoordination):
    """The coordination of a `Client`, which closes with its process once it has started work."""

    _is_closed_by_forks = False  # Whether a forked child closes it even without work of its own.

    def close(self) -> None:
        """Close the client. `Client` implements this."""
        raise NotImplementedError

    @atomic_cached_property
    def _auto_closer(self) -> AutoCloser:
        from ...base.threads.process_end import AutoCloser

        return AutoCloser(
            self.close,
            self._finish_runs,
            self._compute_stop_timeout_s,
            survives_fork=self._is_closed_by_forks,
        )

    def _close_at_process_end(self) -> None:
        if not self._is_closing:
            self._auto_closer.register()

    def _delay_process_end(self) -> AbstractContextManager[None]:
        return self._auto_closer.closing() if "_auto_closer" in vars(self) else nullcontext()

    def _finish_runs(self) -> None:
        from ...locks.shutdown import wait_for_runs

        wait_for_runs(self._stop_tasks(), start_upload=lambda: None)
