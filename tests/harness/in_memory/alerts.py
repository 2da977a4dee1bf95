"""Alert acknowledgements backed by the in-memory replicator."""

from __future__ import annotations

from heroctl_core.alerts.acknowledgements import Acknowledgements
from heroctl_core.catalogue.catalogue import Catalogue
from heroctl_core.crypto.sealed import Keyring

from .replicator import InMemoryReplicator


def make_acknowledgements(replicator: InMemoryReplicator, node: str = "n1") -> Acknowledgements:
    """Return the alert acknowledgements as `node` sees them."""
    return Acknowledgements(Catalogue(replicator, Keyring.create).backups, node)
