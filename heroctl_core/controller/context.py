"""The context that a controller passes to its `reconcile` function."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, Protocol

from ..base.codec import NotCanonical, pack_canonical
from ..base.formatting import describe_type
from ..errors import Invalid, UsageError
from ..values.rows import Change, Job, Node

if TYPE_CHECKING:
    from ..locks.lock import Lock


class ChangeStream(Protocol):
    """The part of a node's or a client's watch that a controller uses."""

    def __iter__(self) -> Iterator[Change]: ...
    def close(self) -> None: ...


class StatusWriter(Protocol):
    """The service for jobs or nodes."""

    def put_status(self, name: str, status: Mapping[str, Any]) -> object: ...


class ControllerBackend(Protocol):
    """The part of `ControlPlane` and `Client` that a controller uses."""

    jobs: StatusWriter
    nodes: StatusWriter

    def restored_revision(self) -> int: ...
    def watch(self, prefix: str) -> ChangeStream: ...


@dataclass(frozen=True, slots=True)
class Context:
    """The context of one call of a controller's `reconcile` function.

    Attributes:
        lock: The election's lock, for `transaction(under=...)`, or None without `elect=True`.
        failures: How many times in a row `reconcile` has raised an exception for this key.
    """

    _backend: ControllerBackend = field(repr=False)
    lock: Lock | None
    failures: int

    def is_restored(self, revision: int) -> bool:
        """Return whether a row was last written before the latest restore.

        Such a row came out of a backup and may be older than what it describes. This is a
        linearizable read. Call it after reading the row, so that no restore falls between the two.

        Args:
            revision: The `revision` or `status_revision` of the row.

        Raises:
            NotApplied: The cluster has no leader or no quorum.
        """
        return 0 < revision <= self._backend.restored_revision()

    def report(self, row: Job | Node, status: Mapping[str, Any]) -> None:
        """Write the status of a job or node, unless it already has this status.

        A controller that watches the row therefore does not wake itself forever. An equal status
        that came out of a backup is written again, so that readers can see that it is current.

        Args:
            row: The job or node, as it was just read.
            status: Any mapping that JSON can represent.

        Raises:
            CommandRejected: The write was refused, as Denied, Invalid, NotFound or TooLarge.
            LockLost: The controller is no longer the elected one.
            NotApplied: The cluster has no leader or no quorum.
        """
        if not isinstance(row, Job | Node):
            raise UsageError(f"row is {describe_type(row)}, not a Job or a Node")
        try:
            is_equal = pack_canonical(status) == pack_canonical(row.status)
        except NotCanonical as error:
            raise Invalid(f"status of {row.name}: {error}") from error
        if is_equal and not (row.status_revision and self.is_restored(row.status_revision)):
            return
        if self.lock is not None:
            self.lock.check()
        service = self._backend.jobs if isinstance(row, Job) else self._backend.nodes
        service.put_status(row.name, status)
