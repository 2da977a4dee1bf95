"""A data directory stays usable after Kubernetes has applied an `fsGroup` to its volume."""

from __future__ import annotations

import os
import stat
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from heroctl_core import ConfigError, ControlPlane, UsageError, generate_key_file, restore
from heroctl_core.base.files.group_access import reset_data_directory_modes
from heroctl_core.config.load import load_with_origins
from heroctl_core.node.workers.run_directory import RunDirectory
from tests.harness.forked import run_command
from tests.harness.pods import apply_fs_group


@pytest.fixture
def state(tmp_path: Path) -> Path:
    path = tmp_path / "state"
    path.mkdir(mode=0o700)
    (path / "node.json").touch(mode=0o600)
    generate_key_file(path / "cluster.key")
    generate_key_file(tmp_path / "outside.key")
    RunDirectory(path / "workers").create()
    (path / "workers/request.json").touch()
    apply_fs_group(tmp_path)
    return path


def read_mode(path: Path) -> int:
    return stat.S_IMODE(path.stat().st_mode) & 0o777


def test_modes_are_reset_with_one_log_line(state: Path, caplog: pytest.LogCaptureFixture) -> None:
    for _ in range(2):
        reset_data_directory_modes(state)
    assert (read_mode(state), read_mode(state / "cluster.key")) == (0o700, 0o600)
    assert caplog.messages == [f"removed group access in {state}, from 3 of its entries"]


@pytest.mark.parametrize("link", [os.link, os.symlink])
def test_files_outside_a_data_directory_keep_their_mode(
    state: Path, link: Callable[..., None]
) -> None:
    link(state.parent / "outside.key", state / "key")
    (state / "parent").symlink_to(state.parent)
    reset_data_directory_modes(state)
    reset_data_directory_modes(state.parent)
    assert read_mode(state.parent / "outside.key") == 0o660


def test_access_for_everybody_is_not_hidden(state: Path) -> None:
    (state / "cluster.key").chmod(0o664)
    reset_data_directory_modes(state)
    assert read_mode(state / "cluster.key") == 0o664


@pytest.mark.parametrize("function", ["geteuid", "getegid"])
def test_files_of_another_user_or_group_stay_refused(
    state: Path, function: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(os, function, lambda: 54321)
    monkeypatch.setattr(os, "getgroups", list)
    reset_data_directory_modes(state)
    assert read_mode(state / "cluster.key") == 0o660
    with pytest.raises(UsageError, match="another user"):
        RunDirectory(state / "workers").create()


def test_configured_key_is_accepted_only_inside_the_data_directory(state: Path) -> None:
    def load(key: Path) -> None:
        file = state.parent / "server.yaml"
        file.write_text(f"node: {{data_dir: {state}}}\nsecrets: {{key_file: {key}}}")
        load_with_origins(file)

    load(state / "cluster.key")
    with pytest.raises(ConfigError, match="can be read by others"):
        load(state.parent / "outside.key")


def test_concurrent_workers_recreate_the_run_directory_once(state: Path) -> None:
    def start_worker(name: str) -> None:
        RunDirectory(state / "workers").create()
        (state / "workers" / name).touch()

    reset_data_directory_modes(state)
    with ThreadPoolExecutor(8) as pool:
        list(pool.map(start_worker, "abcdefgh"))
    assert sorted(os.listdir(state / "workers")) == list("abcdefgh")
    assert read_mode(state / "workers") == 0o700


def test_run_directory_is_refused_until_it_is_unused(state: Path) -> None:
    directory = RunDirectory(state / "workers")
    fd = directory.try_register_user()
    assert fd is not None
    with pytest.raises(UsageError, match="another user"):
        directory.create()
    os.close(fd)
    directory.create()


@pytest.mark.process
def test_offline_save_restore_and_open_accept_the_volume(tmp_path: Path) -> None:
    data = tmp_path / "data"
    archive = tmp_path / "saved.tar.gz"
    key = data / "cluster.key"
    with ControlPlane.open(data_dir=data) as plane:
        plane.secrets.put("db", b"x")
    apply_fs_group(data)
    done = run_command(
        "snapshot", "save", str(archive), "--data-dir", str(data), "--key-file", str(key)
    )
    assert done.returncode == 0, done.stderr
    apply_fs_group(data)
    restore(archive, data_dir=data, key_file=key, confirm_cluster="heroctl")
    apply_fs_group(data)
    with ControlPlane.open(data_dir=data) as plane:
        assert plane.secrets.get("db").value == b"x"
