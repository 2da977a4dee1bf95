"""What a node shows of its catalogue. Costs nothing until there is one."""

from __future__ import annotations

from typing import TYPE_CHECKING

from .access_control.authorization import OPERATOR, Actor

if TYPE_CHECKING:
    from concurrent.futures import Future

    from ..state.commands import Command
    from ..state.outcome import Outcome
    from .catalogue import Catalogue


class CatalogueParts:
    """Each part under the name that it has there."""

    def __init__(self, catalogue: Catalogue) -> None:
        self._catalogue = catalogue
        self.jobs = catalogue.jobs
        self.secrets = catalogue.secrets
        self.settings = catalogue.settings
        self.acl = catalogue.acl
        self.ingress = catalogue.ingress
        self.nodes = catalogue.nodes
        self.metrics = catalogue.metrics
        self.locks = catalogue.locks
        self.leases = catalogue.leases
        self.tasks = catalogue.tasks
        self.members = catalogue.members
        self.backups = catalogue.backups
        self.audit = catalogue.audit
        self.watches = catalogue.watches
        self.extensions = catalogue.extensions
        self.view = catalogue.view
        self.transaction = catalogue.transaction

    def submit(
        self, command: Command, actor: Actor = OPERATOR, request_id: bytes | str | None = None
    ) -> Future[Outcome]:
        """Sends a command, as `jobs.put_command` and its like make them, without waiting for it:
        for pipelines and asyncio.

        The future ends within 5 s or so: with Applied or Rejected, or it fails with NotApplied,
        which may be repeated, or OutcomeUnknown, to be repeated with the same `request_id`. Raises
        CommandRejected at once for an actor who may not, or a command that cannot be sent, and
        Overloaded when too many writes wait. Only a command about rights from somebody else than
        the operator waits for a read first.
        """
        return self._catalogue.submit(command, actor, request_id)
