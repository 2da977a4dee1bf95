"""How a node's own `backup` block combines with the shared one."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

import pytest

from heroctl_core.config.load import LoadedConfig, load_with_origins
from heroctl_core.config.model import Backup, Config, Continuous, Keep, RestoreTest, Storage
from heroctl_core.config.shared import SharedConfig, apply_shared_config, describe_overrides

SHARED = SharedConfig(
    Backup(
        enabled=True,
        jitter_s=5,
        keep=Keep(daily=7, yearly=3),
        storage=(Storage("local", "far", path=Path("/srv/far")),),
        test_restore=RestoreTest(schedule="0 5 * * 0"),
        continuous=Continuous(every_s=10, keep_days=14),
    )
)


def load_block(directory: Path, block: str) -> LoadedConfig:
    path = directory / "server.yaml"
    path.write_text(f"cluster: {{shared: true}}\nbackup: {{{block}}}")
    return load_with_origins(path)


@pytest.mark.parametrize(
    ("block", "changes"),
    [
        ("retention_days: 90", {"retention_days": 90}),
        ("jitter: 0", {"jitter_s": 0}),
        ("keep: {daily: 0, weekly: 4}", {"keep": Keep(weekly=4, yearly=3)}),
        ("test_restore: {enabled: true}", {"test_restore": RestoreTest(True, "0 5 * * 0")}),
        ("continuous: {every_s: 60}", {"continuous": Continuous(every_s=60, keep_days=14)}),
        ("continuous: null", {"continuous": None}),
        ("continuous: {}", {}),
    ],
)
def test_partial_block_changes_only_the_keys_that_it_names(
    tmp_path: Path, block: str, changes: dict[str, object]
) -> None:
    loaded = load_block(tmp_path, block)
    assert loaded.warnings == ()
    assert apply_shared_config(loaded.config, SHARED).backup == replace(SHARED.backup, **changes)
    assert len(describe_overrides(loaded.config, SHARED)) == len(changes)


@pytest.mark.parametrize("block", ["enabled: false", "enabled: true", "storage: []"])
def test_block_with_enabled_or_storage_inherits_nothing(tmp_path: Path, block: str) -> None:
    local = load_block(tmp_path, block).config
    assert apply_shared_config(local, SHARED).backup == local.backup
    (message,) = describe_overrides(local, SHARED)
    assert message.endswith("backup.keep, backup.storage, backup.test_restore, backup.continuous")


def test_block_built_by_a_program_overrides_with_its_non_default_values() -> None:
    local = Config(backup=Backup(keep=Keep(daily=1)))
    expected = replace(SHARED.backup, keep=Keep(daily=1, yearly=3))
    assert apply_shared_config(local, SHARED).backup == expected
