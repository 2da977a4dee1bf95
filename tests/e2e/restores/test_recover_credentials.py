"""`heroctl recover` with another bucket key than the lost cluster had."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest
import yaml

from heroctl_core import ControlPlane
from heroctl_core.base.files.atomic import write_atomic
from heroctl_core.config.load import load
from heroctl_core.config.model import Storage
from heroctl_core.crypto.keys import generate_key_file
from heroctl_core.node.restores import confirmation
from heroctl_core.recovery.shared_config import apply_stored_shared_config
from heroctl_core.services.backup_records.backup_records import CopyState
from tests.harness.cli.results import CheckedCli
from tests.harness.polling import wait
from tests.harness.servers.s3_server import s3_server
from tests.harness.sites.empty_site import (
    AS_PROD,
    DESTROYED,
    EmptySite,
    Machine,
    find_loopback_addresses,
)

KEEP = "--keep-s3-credentials"


def read_destinations(machine: Machine) -> tuple[Storage, ...]:
    return apply_stored_shared_config(load(machine.config_file)).backup.storage


def test_backups_use_the_given_key_only_on_request(
    tmp_path: Path, heroctl: CheckedCli, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(confirmation, "CLAIM_WAIT_S", 0.2)
    old, new = EmptySite(tmp_path, find_loopback_addresses("old", "new")).machines
    near = tmp_path / "near"
    near.mkdir()
    heroctl("init", "--cluster", "prod", "--config", old.config_file, "--address", old.raft)
    with s3_server(tmp_path) as bucket:
        old_secret = tmp_path / "old.secret"
        write_atomic(old_secret, bucket.secret_access_key.encode())
        far = bucket.format_yaml_entry().replace(
            f"secret_access_key: {bucket.secret_access_key}",
            f"secret_access_key_file: {old_secret}",
        )
        storage = f"[{{name: near, type: local, path: {near}}}, {far}]"
        shared = tmp_path / "shared.yaml"
        write_atomic(shared, f"backup: {{enabled: true, storage: {storage}}}".encode())
        with ControlPlane.open(old.config_file, socket=True) as plane:
            plane.serve()
            heroctl("config", "share", shared, "--config", old.config_file)
            wait(lambda: [*near.glob("*.tar.gz")])
            wait(lambda: plane.backups.archives()[0].copies["far"].state is CopyState.OK)
        write_atomic(old_secret, b"no-longer-valid")
        shutil.copytree(bucket.directory / "prod", bucket.directory / "copy")
        keys = tmp_path / "s3.keys"
        secret = f"AWS_SECRET_ACCESS_KEY={bucket.secret_access_key}"
        write_atomic(keys, f"AWS_ACCESS_KEY_ID={bucket.access_key_id}\n{secret}\n".encode())
        options = (
            *("--endpoint", bucket.endpoint_url, "--s3-ca-file", bucket.ca_file),
            *("--s3-credentials", keys, "--key-file", old.kit_file),
            *("--config", new.config_file, "--address", new.raft, *AS_PROD, DESTROYED),
        )

        text = heroctl("recover", "s3://backups/copy/", *options, KEEP, "--allow-older", code=2)
        assert "heroctl recover s3://backups/prod/" in text
        assert not new.config_file.exists()

        heroctl("recover", "s3://backups/prod/", *options)
        assert read_destinations(new) == read_destinations(old)

        written = new.config_file.read_text()
        new.config_file.write_text(f"{written}  enabled: true\n")  # The last block is `backup`.
        text = heroctl("recover", "s3://backups/prod/", *options, KEEP, code=2)
        assert "replaces the shared one" in text
        new.config_file.write_text(written)

        text = heroctl("recover", "s3://backups/prod/", *options, KEEP)
        assert "will use the given access key" in text
        assert "the newest snapshot is s3://backups/prod/heroctl-" in text
        assert bucket.secret_access_key not in text + new.config_file.read_text()
        assert read_destinations(new) == (read_destinations(old)[0], bucket.storage())
        with ControlPlane.open(new.config_file) as plane:
            wait(lambda: [*bucket.directory.glob(f"prod/*-g{plane.status().generation}-*.tar.gz")])


@pytest.mark.parametrize("words", [("backups",), ("s3://backups/prod/", "--rehearsal")])
def test_option_is_refused_where_it_would_have_no_effect(
    heroctl: CheckedCli, tmp_path: Path, words: tuple[str, ...]
) -> None:
    assert KEEP in heroctl("recover", *words, KEEP, "--config", tmp_path / "server.yaml", code=2)


def test_given_destination_is_called_by_its_url(heroctl: CheckedCli, tmp_path: Path) -> None:
    generate_key_file(tmp_path / "key")
    second = tmp_path / "second"
    options = ("--key-file", tmp_path / "key", "--config", tmp_path / "server.yaml")
    assert f"error: {second}: " in heroctl("recover", second, *options, code=10)


def test_cluster_without_shared_settings_is_backed_up_to_the_given_bucket(
    tmp_path: Path, heroctl: CheckedCli, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(confirmation, "CLAIM_WAIT_S", 0.2)
    [new] = EmptySite(tmp_path, find_loopback_addresses("new")).machines
    key = tmp_path / "key"
    generate_key_file(key)
    with s3_server(tmp_path) as bucket:
        backup = {"enabled": True, "storage": yaml.safe_load(bucket.format_yaml_entry())}
        with ControlPlane.open(data_dir=tmp_path / "old", key_file=key, backup=backup) as plane:
            plane.backups.run()
        keys = tmp_path / "s3.keys"
        secret = f"AWS_SECRET_ACCESS_KEY={bucket.secret_access_key}"
        write_atomic(keys, f"AWS_ACCESS_KEY_ID={bucket.access_key_id}\n{secret}\n".encode())
        command = (
            *("recover", "s3://backups/prod/", "--endpoint", bucket.endpoint_url),
            *("--s3-ca-file", bucket.ca_file, "--s3-credentials", keys, "--key-file", key),
            *("--config", new.config_file, "--address", new.raft, DESTROYED),
            *("--yes", "--confirm-cluster", "heroctl"),
        )
        assert f"add {KEEP}" in heroctl(*command, code=2)
        assert not new.config_file.exists()

        assert "backups will go to s3://backups/prod/" in heroctl(*command, KEEP)
        with ControlPlane.open(new.config_file) as plane:
            assert plane.config.backup.continuous and plane.config.backup.test_restore.enabled
            wait(lambda: [*bucket.directory.glob("prod/*-g2-*.tar.gz")])
