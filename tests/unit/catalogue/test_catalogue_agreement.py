"""Nodes tell each other which backups they would make."""

from __future__ import annotations

from heroctl_core.catalogue.catalogue import Catalogue
from heroctl_core.node.backups import CONFIG_DIGEST_PREFIX, BackupConfigCheck
from tests.harness.replicator import InMemoryReplicator


def test_a_difference_is_a_warning(catalogue: Catalogue, replicator: InMemoryReplicator) -> None:
    """With the name of the other node; silence of one that is new says nothing."""
    backups = catalogue.backups
    here = BackupConfigCheck(replicator, backups, "n1", "aa", is_default=False)
    assert here.find_warnings() == ()
    here.publish_digest()
    assert backups.record(CONFIG_DIGEST_PREFIX + "n1") == {"digest": "aa"}
    other = BackupConfigCheck(
        replicator, backups, "memory", "bb", is_default=True
    )  # the one member
    other.publish_digest()
    assert "server.yaml of memory differs from that of n1" in here.find_warnings()[0]
    assert other.find_warnings() == ()


def test_a_cluster_without_backups_has_no_records(
    catalogue: Catalogue, replicator: InMemoryReplicator
) -> None:
    """So nodes of an older release can load its dumps."""
    BackupConfigCheck(replicator, catalogue.backups, "n1", "aa", is_default=True).publish_digest()
    assert replicator.machine.count("backups") == 0


def test_the_digest_is_written_once(catalogue: Catalogue, replicator: InMemoryReplicator) -> None:
    """Not with every look."""
    here = BackupConfigCheck(replicator, catalogue.backups, "n1", "aa", is_default=False)
    here.publish_digest()
    revision = replicator.machine.revision
    here.publish_digest()
    assert replicator.machine.revision == revision
