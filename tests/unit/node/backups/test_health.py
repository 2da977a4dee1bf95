"""A node reports a recovery point only if its records describe its destinations."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace

import pytest

from heroctl_core.backup.inventory.destination_records import update_destination_records
from heroctl_core.backup.inventory.findings import build_finding
from heroctl_core.config.model import Backup, Cluster, Config, Storage
from heroctl_core.config.shared import SharedConfig, seal_shared_config
from heroctl_core.errors import StorageUnavailable
from heroctl_core.node.backups.health import BackupHealth
from heroctl_core.node.backups.services import BackupServices
from heroctl_core.node.keys.loading import NodeKeys
from heroctl_core.raft.interface import Mode
from heroctl_core.services.access_control.authorization import OPERATOR
from heroctl_core.services.backup_records.backup_records import Run, RunState
from heroctl_core.services.backup_records.backup_store import change_damage
from heroctl_core.services.backup_records.declarations import REHEARSAL
from heroctl_core.state.cluster_commands import PutSharedConfig
from heroctl_core.state.shared_config import SHARED_CONFIG_KEY
from tests.harness.backups.continuous_node import ContinuousNode, store_first_backup
from tests.harness.in_memory.memory_node import KEY

UNKNOWN = (None, None)


@pytest.fixture
def site(tmp_path):
    return ContinuousNode(tmp_path)


@pytest.fixture
def block(tmp_path):
    return Backup(enabled=True, storage=(Storage("local", "far", path=tmp_path / "far"),))


def open_health(site, block, *, keys=(KEY,), is_continuous=False, is_shared=False):
    config = Config(cluster=Cluster(shared=is_shared), backup=block)
    continuous = (
        SimpleNamespace(lags=site.segment_writer.lag_tracker.lags) if is_continuous else None
    )
    services = BackupServices(config, continuous=continuous)
    return BackupHealth(site.node.replicator, site.backups, NodeKeys(keys, KEY), lambda: services)


def find_point(site, block):
    health = open_health(site, block)
    health.refresh_cache()
    return health.find_recovery_points()[0]


def test_key_needs_a_copy_only_if_backups_depend_on_it(site, block):
    with_recipient = replace(
        block, encryption_key_file=(Path("key"),), encryption_recipients=("public key",)
    )
    assert open_health(site, block).uncopied_key == KEY.key_id
    assert open_health(site, Backup()).uncopied_key is None
    assert open_health(site, with_recipient).uncopied_key is None
    assert open_health(site, block, keys=()).uncopied_key is None


def test_recovery_point_is_unknown_until_the_first_backup(site, block):
    assert find_point(site, block) is None
    site.save()
    site.clock.advance(60)
    point = find_point(site, block)
    assert point.seconds == 60
    assert not point.enable_hint


def test_nothing_is_protected_after_the_first_run_has_failed(site, block):
    now_ms = site.clock.time_ms()
    site.backups._put_run(Run(now_ms, now_ms, "memory", "00", state=RunState.FAILED))
    assert find_point(site, block).seconds is None


def test_nothing_is_protected_after_the_first_upload_has_failed(site, block):
    site.stores["far"].failures["put"] = StorageUnavailable("far: no response")
    site.save()
    assert find_point(site, block).seconds is None


def test_nothing_is_protected_if_the_only_snapshot_is_damaged(site, block):
    site.save()
    finding = build_finding(site.newest.name, site.clock.time_ms(), "verification")
    change_damage(site.backups, "far", lambda damage: damage.add([finding]))
    assert find_point(site, block).seconds is None


def test_backups_at_the_former_url_of_a_destination_do_not_count(site, block, tmp_path):
    update_destination_records(site.node.replicator, site.backups, block.storage, "memory")
    store_first_backup(site)
    moved = replace(block, storage=(Storage("local", "far", path=tmp_path / "empty"),))
    assert find_point(site, block).seconds is not None
    assert find_point(site, moved) is None
    assert open_health(site, block, is_continuous=True).lag_summary.is_known
    assert not open_health(site, moved, is_continuous=True).lag_summary.is_known


def test_only_a_node_without_any_backup_settings_needs_no_records(site, block):
    point, _ = open_health(site, Backup()).find_recovery_points()
    assert "set backup.enabled" in point.enable_hint
    assert open_health(site, replace(block, enabled=False)).find_recovery_points() == UNKNOWN
    assert open_health(site, replace(block, storage=())).find_recovery_points() == UNKNOWN


def test_starting_node_does_not_say_that_backups_are_off(site):
    site.node.replicator._set_mode(Mode.STARTING)
    assert open_health(site, Backup()).find_recovery_points() == UNKNOWN


def test_backups_are_not_reported_as_off_while_a_shared_configuration_may_enable_them(site):
    health = open_health(site, Backup(), is_shared=True)
    assert health.find_recovery_points() != UNKNOWN
    row = seal_shared_config(SharedConfig(), KEY, (site.node.replicator.cluster_id, "memory"))
    site.node._catalogue.writer.write(PutSharedConfig(SHARED_CONFIG_KEY, row, None), OPERATOR)
    assert health.find_recovery_points() == UNKNOWN
    assert open_health(site, Backup()).find_recovery_points() != UNKNOWN


def test_rehearsal_is_not_advised_to_turn_backups_on(site):
    REHEARSAL.write(site.backups, {"since_ms": site.clock.time_ms()})
    assert not find_point(site, Backup()).enable_hint


def test_unreadable_backups_give_no_recovery_point_after_backups_are_turned_off(site, block):
    site.save()
    marked = replace(site.copy("far"), error="far: no response", failing_ms=site.clock.time_ms())
    site.backups._change_archive(site.newest.name, lambda old: replace(old, copies={"far": marked}))
    assert find_point(site, replace(block, enabled=False)) is None
