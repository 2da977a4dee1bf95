"""Nodes compare digests of their backup configuration."""

from __future__ import annotations

from heroctl_core.base.recorded_phrases import BACKUP_OBSTACLES
from heroctl_core.config.flatten import compute_config_digest
from heroctl_core.config.model import Backup, Config, Node
from heroctl_core.node.backups.config_comparison import BackupConfigCheck
from heroctl_core.services.backup_records.declarations import CONFIG_DIGESTS
from heroctl_core.services.catalogue import Catalogue
from tests.harness.in_memory.replicator import InMemoryReplicator

ENABLED = Backup(enabled=True)


def build_check(replicator, catalogue, name, block):
    config = Config(node=Node(name=name), backup=block)
    return BackupConfigCheck(replicator, catalogue.backups, lambda: config)


def test_differing_backup_config_produces_a_warning(
    catalogue: Catalogue, replicator: InMemoryReplicator
) -> None:
    """The warning names the other node. A node that has published nothing is ignored."""
    backups = catalogue.backups
    here = build_check(replicator, catalogue, "n1", ENABLED)
    assert here.find_warnings() == ()
    here.publish_digest()
    assert backups._record(CONFIG_DIGESTS.prefix + "n1") == {
        "digest": compute_config_digest(ENABLED)
    }
    other = build_check(replicator, catalogue, "memory", Backup())  # This is the only member.
    other.publish_digest()
    assert "server.yaml of memory differs from that of n1" in here.find_warnings()[0]
    assert any(phrase in here.find_warnings()[0] for phrase in BACKUP_OBSTACLES)
    assert other.find_warnings() == ()


def test_default_backup_config_writes_no_record(
    catalogue: Catalogue, replicator: InMemoryReplicator
) -> None:
    """Nodes of older releases can then still load the cluster's Raft snapshots."""
    build_check(replicator, catalogue, "n1", Backup()).publish_digest()
    assert replicator.machine.count("backups") == 0


def test_unchanged_digest_is_not_written_again(
    catalogue: Catalogue, replicator: InMemoryReplicator
) -> None:
    here = build_check(replicator, catalogue, "n1", ENABLED)
    here.publish_digest()
    revision = replicator.machine.revision
    here.publish_digest()
    assert replicator.machine.revision == revision
