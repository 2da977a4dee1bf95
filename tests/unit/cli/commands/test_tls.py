"""Tests for `heroctl tls`."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from heroctl_cli.setup.keys import format_kit
from heroctl_core.config.model import Cluster, Config
from heroctl_core.crypto.derived_ca import export_ca_certificate
from heroctl_core.crypto.keys import generate_key_file


def test_ca_is_derived_from_the_secrets_key_or_the_given_key(
    cli: Callable[..., Any], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    backup, secrets = (generate_key_file(tmp_path / name) for name in ("backup", "secrets"))
    done = cli("tls", "ca", "--key-file", backup.source)
    assert (done.code, done.out) == (2, "") and "--cluster" in done.err
    done = cli("tls", "ca", "--key-file", backup.source, "--cluster", "shop")
    assert done.out.encode() == export_ca_certificate(backup, "shop")

    (config := tmp_path / "server.yaml").write_text(
        f"cluster: {{name: prod}}\nsecrets: {{key_file: {secrets.source}}}\n"
        f"backup: {{encryption_key_file: {backup.source}}}\n"
    )
    monkeypatch.setenv("HEROCTL_CONFIG", str(config))
    monkeypatch.setenv("HEROCTL_KEY_FILE", backup.source)
    assert cli("tls", "ca").out.encode() == export_ca_certificate(secrets, "prod")


def test_cluster_name_comes_from_the_kit_and_is_never_guessed(
    cli: Callable[..., Any], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    key = generate_key_file(tmp_path / "bare")
    config = tmp_path / "server.yaml"
    kit = format_kit(key, Config(Cluster("shop"))).decode()
    config.write_text(f"backup: {{encryption_key_file: {tmp_path}/missing}}")
    monkeypatch.setenv("HEROCTL_CONFIG", str(config))
    done = cli("tls", "ca", "--key-file", "-", stdin=kit)
    assert done.out.encode() == export_ca_certificate(key, "shop")
    assert "--cluster NAME" in cli("tls", "ca", "--key-file", key.source).err

    config.write_text("cluster: {name: staging}")
    done = cli("tls", "ca", "--key-file", "-", stdin=kit)
    assert done.code == 2 and "--cluster shop or --cluster staging" in done.err


def test_repeated_init_says_that_it_kept_the_key(cli: Callable[..., Any], tmp_path: Path) -> None:
    command = ("tls", "init", "--cluster", "prod", "--out", tmp_path)
    assert "already existed" not in cli(*command).err
    (tmp_path / "ca.crt").unlink()
    done = cli(*command)
    assert done.code == 0 and f"{tmp_path}/ca.key already existed" in done.err
