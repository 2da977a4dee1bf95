"""Locks, elections and scheduled tasks of a program that is no node."""

from __future__ import annotations

from functools import cached_property
from typing import TYPE_CHECKING

from ...catalogue.coordination import Coordinated
from ...locks.lock import Lock as Lock
from ..cache_source import Copying

if TYPE_CHECKING:
    from ..remote_locks import RemoteLocks, RemoteTasks


class ClientCoordination(Coordinated):
    """The calls for that; see Coordinated."""

    _copying: Copying

    @cached_property
    def _remote(self) -> RemoteLocks:
        from ..remote_locks import RemoteLocks

        return RemoteLocks(self._copying.calls)

    def _service(self) -> RemoteLocks:
        return self._remote

    def _desk(self) -> RemoteTasks:
        from ..remote_locks import RemoteTasks

        return RemoteTasks(self._copying.calls)

    def _end_coordination(self) -> None:
        self._end_locks()
        if "_remote" in vars(self):
            self._remote.close()
