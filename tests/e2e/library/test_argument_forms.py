"""Paths and peers in the forms that come from environment variables."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from heroctl_core import ControlPlane, connect, generate_key_file, restore
from heroctl_core.config.arguments import normalize_alerts
from heroctl_core.node.opening import MemberArguments, resolve_config
from heroctl_core.node.workers.request import describe_caller
from tests.harness.worker_nodes import stop_node


@pytest.fixture
def home(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Path]:
    (home := tmp_path / "home").mkdir()
    monkeypatch.setenv("HOME", str(home))
    monkeypatch.chdir(tmp_path)
    yield home
    stop_node(home / "state")


@pytest.mark.parametrize("opener", [ControlPlane.open, connect])
def test_paths_may_start_at_the_home_directory(home: Path, opener: Callable[..., Any]) -> None:
    (home / "far").mkdir()
    generate_key_file("~/key")
    with opener(data_dir="~/state", key_file=Path("~/key"), backup={"storage": "~/far"}) as cp:
        cp.snapshot.save("~/saved")
    restore("~/saved", data_dir="~/copy", key_file="~/key", confirm_cluster="heroctl")
    assert sorted(os.listdir(home)) == ["copy", "far", "key", "saved", "state"]
    assert os.listdir() == ["home"]


@pytest.mark.parametrize(
    "backup",
    ["~/far", {"storage": [Path("~/far")]}, {"storage": {"type": "local", "path": "~//far"}}],
)
def test_backup_directory_may_start_at_the_home_directory(home: Path, backup: Any) -> None:
    config, _ = resolve_config(None, "state", "key", backup=backup)
    assert [storage.path for storage in config.backup.storage] == [home / "far"]


def test_configuration_file_may_start_at_the_home_directory(home: Path) -> None:
    (home / "server.yaml").write_text("node: {name: mine}")
    assert resolve_config("~/server.yaml", None, None)[0].node.name == "mine"


def test_other_tildes_keep_their_meaning(home: Path) -> None:
    assert resolve_config(None, "~root/state", None)[0].node.data_dir == Path("~root/state")
    channels = normalize_alerts([{"password": "~/a", "password_file": "~/a"}])
    assert channels == [{"password": "~/a", "password_file": str(home / "a")}]


def test_peers_may_be_one_string(home: Path) -> None:
    def describe(peers: str | list[str]) -> object:
        config = resolve_config(None, "state", "key", MemberArguments("a:1", peers))
        return config, describe_caller({"config": None, "peers": peers}, ())

    assert describe(" a:1, b:1 ,[::1]:1,\n") == describe(["a:1", "b:1", "[::1]:1"])
