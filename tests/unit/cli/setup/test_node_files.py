"""Setting up a node keeps the permissions of the files that it replaces."""

from __future__ import annotations

import os
import shutil
import stat
from pathlib import Path

import pytest

from heroctl_cli.setup.node_files import NodeFiles
from heroctl_core.config.model import Backup, Config
from heroctl_core.crypto.key_state import KeyState
from heroctl_core.crypto.keys import BackupKey, combine_keys, generate_key
from tests.harness.paths import ROOT

KEY = BackupKey(bytes(32))
SERVICE = 4242

needs_root = pytest.mark.skipif(os.geteuid() != 0, reason="only root can give a file away")


@pytest.fixture
def files(tmp_path: Path) -> NodeFiles:
    files = NodeFiles(tmp_path / "server.yaml", tmp_path / "data")
    files.data_dir.mkdir()
    shutil.copy(ROOT / "examples/deploy/server.yaml", files.config_file)
    return files


def write(files: NodeFiles, key: BackupKey = KEY) -> None:
    config = Config(backup=Backup(encryption_key_file=(files.key_file,)))
    files.write(key, config, KeyState(key.key_id))


def read_access(path: Path) -> tuple[int, int, int]:
    status = path.stat()
    return stat.S_IMODE(status.st_mode), status.st_uid, status.st_gid


@pytest.mark.parametrize("mode", [0o600, 0o640])
def test_configuration_keeps_its_mode(files: NodeFiles, mode: int) -> None:
    files.config_file.chmod(mode)
    write(files)
    assert read_access(files.config_file)[0] == mode


def test_configuration_does_not_stay_writable_for_everyone(files: NodeFiles) -> None:
    files.config_file.chmod(0o666)
    write(files)
    assert read_access(files.config_file)[0] == 0o664


@needs_root
@pytest.mark.parametrize(
    ("owner", "before", "after"),
    [((0, SERVICE), 0o640, 0o640), ((SERVICE, 0), 0o600, 0o600), ((0, 0), 0o640, 0o644)],
)
def test_service_can_read_the_configuration(
    files: NodeFiles, owner: tuple[int, int], before: int, after: int
) -> None:
    os.chown(files.data_dir, SERVICE, SERVICE)
    os.chown(files.config_file, *owner)
    files.config_file.chmod(before)
    write(files)
    assert read_access(files.config_file) == (after, *owner)


@needs_root
def test_key_file_keeps_its_owner_when_a_newer_kit_replaces_it(files: NodeFiles) -> None:
    write(files)
    os.chown(files.key_file, SERVICE, SERVICE)
    write(files, combine_keys(generate_key(), [KEY]))
    assert read_access(files.key_file) == (0o600, SERVICE, SERVICE)
