"""Nodes compare digests of their backup configuration."""

from __future__ import annotations

from heroctl_core.catalogue.catalogue import Catalogue
from heroctl_core.catalogue.records.declarations import CONFIG_DIGESTS
from heroctl_core.node.backups.services import BackupConfigCheck
from tests.harness.in_memory.replicator import InMemoryReplicator


def test_differing_backup_config_produces_a_warning(
    catalogue: Catalogue, replicator: InMemoryReplicator
) -> None:
    """The warning names the other node. A node that has published nothing is ignored."""
    backups = catalogue.backups
    here = BackupConfigCheck(replicator, backups, "n1", "aa", is_default=False)
    assert here.find_warnings() == ()
    here.publish_digest()
    assert backups.record(CONFIG_DIGESTS.prefix + "n1") == {"digest": "aa"}
    other = BackupConfigCheck(
        replicator, backups, "memory", "bb", is_default=True
    )  # This is the cluster's only member.
    other.publish_digest()
    assert "server.yaml of memory differs from that of n1" in here.find_warnings()[0]
    assert other.find_warnings() == ()


def test_default_backup_config_writes_no_record(
    catalogue: Catalogue, replicator: InMemoryReplicator
) -> None:
    """Nodes of older releases can then still load the cluster's Raft snapshots."""
    BackupConfigCheck(replicator, catalogue.backups, "n1", "aa", is_default=True).publish_digest()
    assert replicator.machine.count("backups") == 0


def test_unchanged_digest_is_not_written_again(
    catalogue: Catalogue, replicator: InMemoryReplicator
) -> None:
    here = BackupConfigCheck(replicator, catalogue.backups, "n1", "aa", is_default=False)
    here.publish_digest()
    revision = replicator.machine.revision
    here.publish_digest()
    assert replicator.machine.revision == revision
