"""Which differences in the backup settings restart the services, or cause a warning."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

import pytest

from heroctl_core.config.model import Backup, Cluster, Config, Node
from heroctl_core.node.backups.config_comparison import (
    BackupConfigCheck,
    have_backup_settings_changed,
)
from tests.harness.in_memory.memory_node import MemoryNode

ENABLED = Backup(enabled=True)


@pytest.fixture
def node(tmp_path):
    return MemoryNode(tmp_path)


def open_check(node, name, block, *, is_shared=False):
    config = Config(cluster=Cluster(shared=is_shared), node=Node(name=name), backup=block)
    return BackupConfigCheck(node.replicator, node.backups, lambda: config)


@pytest.mark.parametrize(
    ("section", "changes", "needs_restart"),
    [
        ("backup", {"retention_days": 40}, True),
        ("drill", {"may_be_wiped": True}, True),
        ("tls", dict.fromkeys(["ca_file", "cert_file", "key_file"], Path("new.pem")), True),
        ("limits", {"node_silence_s": 8}, False),
    ],
)
def test_only_settings_that_backups_use_restart_them(section, changes, needs_restart):
    before = Config()
    after = replace(before, **{section: replace(getattr(before, section), **changes)})
    assert have_backup_settings_changed(before, after) is needs_restart


def test_warning_ends_when_a_reload_makes_the_settings_equal(node):
    open_check(node, "memory", ENABLED).publish_digest()
    config = Config(node=Node(name="n1"))
    check = BackupConfigCheck(node.replicator, node.backups, lambda: config)
    assert check.find_warnings()
    config = replace(config, backup=ENABLED)
    assert check.find_warnings() == ()


def test_member_that_awaits_the_shared_configuration_does_not_warn(node):
    open_check(node, "memory", ENABLED, is_shared=True).publish_digest()
    assert open_check(node, "n1", Backup(), is_shared=True).find_warnings() == ()


def test_members_with_a_shared_configuration_may_keep_the_key_at_different_paths(node):
    here = replace(ENABLED, encryption_key_file=(Path("here.key"),))
    there = replace(ENABLED, encryption_key_file=(Path("there.key"),))
    open_check(node, "memory", there, is_shared=True).publish_digest()
    assert open_check(node, "n1", here, is_shared=True).find_warnings() == ()
