"""The catalogue services that a node exposes as attributes. This module is cheap to import."""

from __future__ import annotations

from typing import TYPE_CHECKING

from ..base.kinds import KINDS
from .access_control.authorization import OPERATOR, Actor

if TYPE_CHECKING:
    from concurrent.futures import Future

    from ..state.commands import Command
    from ..state.outcome import Outcome
    from .catalogue import Catalogue, ResourceServices
    from .watching.registry import Watches
else:
    ResourceServices = object  # It has only annotations, and importing it would load every service.


class CatalogueParts(ResourceServices):
    """A mixin that exposes each service of a catalogue under the same attribute name."""

    def __init__(self, catalogue: Catalogue) -> None:
        self._catalogue = catalogue
        # These are for the API server, and are not public.
        self._command_writer = catalogue.writer
        self._state_reader = catalogue.reader
        self._refusals = catalogue.refusals
        for kind in KINDS.values():
            setattr(self, kind.path[0], getattr(catalogue, kind.path[0]))
        self._get_rows = catalogue.get_rows
        self._leases = catalogue.leases
        self.members = catalogue.members
        self.backups = catalogue.backups
        self.audit = catalogue.audit
        self.extensions = catalogue.extensions
        self.view = catalogue.view
        self.restored_revision = catalogue.restored_revision
        self.upgraded_revision = catalogue.upgraded_revision
        self.transaction = catalogue.transaction

    @property
    def _watches(self) -> Watches:
        """The registry of this node's watches. `watch` opens one."""
        return self._catalogue.watches

    def submit(
        self, command: Command, actor: Actor = OPERATOR, request_id: bytes | str | None = None
    ) -> Future[Outcome]:
        """Submit a command without waiting for its outcome, so that writes can overlap.

        This is thread-safe. It blocks only for an actor other than the operator, whose command
        needs a linearizable read first if it concerns access control or if this node is behind.

        Args:
            command: A command from a builder such as `jobs.put_command`.
            actor: The caller whose permissions are checked.
            request_id: An idempotency key. Reuse it when you retry the write.

        Returns:
            A future that completes within about 5 s with Applied or Rejected. It can instead fail
            with NotApplied, which is safe to retry, or with OutcomeUnknown, which must be retried
            with the same `request_id`. `within` does not limit it, so pass a timeout to `result`.
            Its callbacks may call `submit` or a stale `get`, but a blocking call raises UsageError.

        Raises:
            Denied: The actor does not have permission.
            Invalid: The command is malformed.
            Overloaded: Too many writes are waiting.
        """
        return self._catalogue.submit(command, actor, request_id)
