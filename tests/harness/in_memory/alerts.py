"""Alert acknowledgements backed by the in-memory replicator, and a channel in memory."""

from __future__ import annotations

from dataclasses import dataclass, field

from heroctl_core.alerts.acknowledgements import Acknowledgements
from heroctl_core.alerts.message import AlertMessage
from heroctl_core.crypto.sealed import Keyring
from heroctl_core.errors import ChannelError
from heroctl_core.services.catalogue import Catalogue

from .replicator import InMemoryReplicator


def make_acknowledgements(replicator: InMemoryReplicator, node: str = "n1") -> Acknowledgements:
    """Return the alert acknowledgements as `node` sees them."""
    return Acknowledgements(Catalogue(replicator, Keyring.create).backups, node)


@dataclass
class RecordingChannel:
    """A channel that records notices, or fails with `problem`."""

    name: str = "chat"
    problem: str | None = None
    retry_after_s: int = 0
    heard: list[str] = field(default_factory=list)

    def send(self, message: AlertMessage) -> None:
        if self.problem is not None:
            error = ChannelError(self.problem)
            error.retry_after_s = self.retry_after_s
            raise error
        self.heard += [f"{n.event} {n.alert.name}" for n in message.notices]
