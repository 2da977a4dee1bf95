"""Tests for comparing configurations and for which changes are reloadable."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

from heroctl_core.config.flatten import (
    ConfigChange,
    compute_config_digest,
    diff_configs,
    flatten_config,
    merge_reloadable,
    to_json_value,
)
from heroctl_core.config.model import (
    Backup,
    Config,
    Continuous,
    Drill,
    Limits,
    Log,
    NamedCluster,
    Raft,
    Secret,
    Storage,
    Tls,
)

CERTIFICATES = Tls(Path("/a/ca.crt"), Path("/a/n.crt"), Path("/a/n.key"))


def storage(secret: str) -> Config:
    """Return a configuration with one destination."""
    entry = Storage(type="s3", name="near", bucket="abc", secret_access_key=Secret(secret))
    return Config(backup=Backup(storage=(entry,), jitter_s=5))


def test_log_and_limits_are_reloadable_but_addresses_are_not() -> None:
    file = Config(
        raft=Raft(listen="127.0.0.1:7301"), limits=Limits(api_threads=4), log=Log(level="debug")
    )
    assert diff_configs(Config(), file) == [
        ConfigChange("raft.listen", "127.0.0.1:7101", "127.0.0.1:7301", is_reloadable=False),
        ConfigChange("limits.api_threads", "16", "4", is_reloadable=True),
        ConfigChange("log.level", "info", "debug", is_reloadable=True),
    ]
    running = merge_reloadable(Config(), file)
    assert running.raft == Raft() and running.log == Log(level="debug")
    assert [c.is_reloadable for c in diff_configs(running, file)] == [False], (
        "told again until the restart"
    )


def test_backup_settings_are_reloadable_but_keys_are_not() -> None:
    file = Config(backup=Backup(enabled=True, encryption_key_file=(Path("/a/new.key"),)))
    assert [(c.key, c.is_reloadable) for c in diff_configs(Config(), file)] == [
        ("backup.enabled", True),
        ("backup.encryption_key_file[0]", False),
    ]
    assert (
        compute_config_digest(file.backup)
        != compute_config_digest(Backup())
        == compute_config_digest(Backup())
    )
    assert compute_config_digest(storage("hush").backup) == compute_config_digest(
        storage("other").backup
    )


def test_digest_of_a_destination_equals_that_of_0_7_0_unless_a_newer_key_is_set() -> None:
    def digest(days: int) -> str:
        entry = Storage(type="s3", name="a", bucket="b", verify_every_days=days)
        return compute_config_digest(Backup(enabled=True, storage=(entry,)))

    assert digest(30) != digest(1) == "8571e16e0237eb19"


def test_continuous_backup_is_reloadable() -> None:
    """When it is off, the digest equals that of 0.2.0, so an upgrade causes no mismatch warning."""
    file = Config(backup=Backup(continuous=Continuous(every_s=10)))
    assert diff_configs(Config(), file) == [
        ConfigChange("backup.continuous.every_s", "not set", "10", is_reloadable=True),
        ConfigChange("backup.continuous.keep_days", "not set", "7", is_reloadable=True),
        ConfigChange("backup.continuous.writes_wait", "not set", "True", is_reloadable=True),
    ]
    assert compute_config_digest(file.backup) == "e334cc60adf47541"  # As in 0.12.0.
    assert (
        compute_config_digest(file.backup) != compute_config_digest(Backup()) == "6be8a9b9d2c056c4"
    )


def test_restore_test_clusters_are_reloadable() -> None:
    file = Config(clusters={"staging": NamedCluster("127.0.0.1:7100")}, drill=Drill(True))
    assert {c.key: c.is_reloadable for c in diff_configs(Config(), file)} == {
        "clusters.staging.addr": True,
        "drill.may_be_wiped": True,
    }


def test_certificates_are_reloadable_but_toggling_tls_is_not() -> None:
    renewed = replace(CERTIFICATES, cert_file=Path("/a/new.crt"))
    before = Config(tls=CERTIFICATES)
    after = Config(tls=renewed)
    assert diff_configs(before, after) == [
        ConfigChange("tls.cert_file", "/a/n.crt", "/a/new.crt", is_reloadable=True)
    ]
    for pair in ((Config(), after), (after, Config())):
        assert {c.is_reloadable for c in diff_configs(*pair)} == {False}
        assert len(diff_configs(*pair)) == 3


def test_changed_secret_is_reported_but_hidden() -> None:
    assert diff_configs(storage("hush"), storage("hush")) == []
    changed = diff_configs(storage("hush"), storage("other"))
    assert [c.key for c in changed] == ["backup.storage[0].secret_access_key"]
    result = [to_json_value(value) for _, value in flatten_config(storage("hush"))]
    assert "hush" not in repr((changed, result)) and "(hidden)" in result


def test_flattened_keys_use_the_names_in_the_file() -> None:
    assert dict(flatten_config(storage("x")))["backup.jitter"] == 5
