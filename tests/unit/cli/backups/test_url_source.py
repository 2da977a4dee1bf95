"""`backup timeline` and `snapshot list` read a URL with a kit, without a configuration."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from heroctl_cli.setup.keys import format_kit
from heroctl_core.backup.naming.object_metadata import build_archive_record, build_metadata
from heroctl_core.backup.storage.directory import DirectoryStorage
from heroctl_core.base.files.atomic import write_atomic
from heroctl_core.config.model import Config
from heroctl_core.snapshot.archive import outline
from tests.harness.in_memory.changing_cluster import KEY, ChangingCluster

COMMANDS = [("backup", "timeline"), ("snapshot", "list")]


def store_snapshot(directory: Path, cluster_name: str) -> str:
    cluster = ChangingCluster()
    file = directory.parent / cluster_name
    cluster.name = cluster_name
    cluster.apply_random_changes(3)
    cluster.save(file)
    name = build_archive_record(outline(file)).name
    DirectoryStorage("far", directory).put(name, file, build_metadata(outline(file)))
    return name


@pytest.fixture
def url(tmp_path: Path) -> Path:
    (tmp_path / "far").mkdir()
    return tmp_path / "far"


@pytest.fixture
def kit(tmp_path: Path) -> Path:
    write_atomic(tmp_path / "kit", format_kit(KEY, Config()))
    return tmp_path / "kit"


def test_both_commands_show_the_backups(cli: Callable[..., Any], url: Path, kit: Path) -> None:
    name = store_snapshot(url, "shop")
    listed = cli("snapshot", "list", url, "--key-file", kit)
    assert listed.code == 0 and name in listed.out
    shown = cli("backup", "timeline", url, "--key-file", kit)
    assert shown.code == 0 and "(latest)" in shown.out and "missing keys" not in shown.out
    assert f"missing keys: {KEY.key_id}" in cli("backup", "timeline", url).out


@pytest.mark.parametrize("command", COMMANDS)
def test_one_of_several_clusters_must_be_chosen(
    cli: Callable[..., Any], url: Path, command: tuple[str, str]
) -> None:
    store_snapshot(url, "shop")
    store_snapshot(url, "staging")
    refused = cli(*command, url)
    assert refused.code == 2 and "has backups of shop, staging" in refused.err
    done = cli(*command, url, "--cluster", "shop")
    assert done.code == 0 and "staging" not in done.out


@pytest.mark.parametrize("command", COMMANDS)
def test_options_that_would_be_ignored_are_refused(
    cli: Callable[..., Any], url: Path, command: tuple[str, str]
) -> None:
    for words in ((url, "--dest", "far"), (url, "--addr", "unix:/none"), ("--cluster", "shop")):
        assert cli(*command, *words).code == 2, words


@pytest.mark.parametrize("command", COMMANDS)
@pytest.mark.parametrize("config", ["backup: {encryption_key_file: missing}", "unknown: 1"])
def test_broken_local_server_causes_no_warning(cli, url, tmp_path, monkeypatch, command, config):
    store_snapshot(url, "shop")
    expected = cli(*command, url)
    (tmp_path / "server.yaml").write_text(config)
    monkeypatch.setenv("HEROCTL_CONFIG", str(tmp_path / "server.yaml"))
    result = cli(*command, url)
    assert (result.code, result.err) == (0, expected.err)


def test_only_verify_uses_the_key_of_the_local_server(cli, url, kit, tmp_path, monkeypatch):
    store_snapshot(url, "shop")
    (tmp_path / "server.yaml").write_text(f"backup: {{encryption_key_file: {kit}}}")
    monkeypatch.setenv("HEROCTL_CONFIG", str(tmp_path / "server.yaml"))
    assert cli("backup", "verify", url).code == 0
    assert f"missing keys: {KEY.key_id}" in cli("backup", "timeline", url).out
