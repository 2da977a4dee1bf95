"""Which servers must not be restarted after they have lost their data directory."""

from __future__ import annotations

import shutil
from collections.abc import Callable
from pathlib import Path

import pytest

from heroctl_cli.commands.server import _could_found_cluster, _prevent_restart_if_lost
from heroctl_core.config.model import Backup, Cluster, Config, Continuous, Raft, Storage
from heroctl_core.errors import FileFault

WITH_PEERS = Raft(peers={"b": "127.0.0.1:1", "c": "127.0.0.1:2"})
CONTINUOUS = Backup(
    enabled=True,
    storage=(Storage("local", "disk", path=Path("/mnt/backups")),),
    continuous=Continuous(),
    encryption_key_file=(Path("backup.key"),),
)


@pytest.mark.parametrize(
    ("config", "bootstrap", "expected"),
    [
        (Config(raft=WITH_PEERS), False, True),
        (Config(Cluster(bootstrap_expect=0), raft=WITH_PEERS), False, False),
        (Config(Cluster(recover=True), raft=WITH_PEERS, backup=CONTINUOUS), False, False),
        (Config(), True, True),
        (Config(), False, False),
    ],
)
def test_empty_start_could_found_a_cluster(
    config: Config, *, bootstrap: bool, expected: bool
) -> None:
    assert _could_found_cluster(config, bootstrap=bootstrap) is expected


@pytest.mark.parametrize(
    ("damage", "code"),
    [(shutil.rmtree, 9), (lambda path: (path / "node.json").unlink(), 9), (lambda _: None, 1)],
)
def test_any_failure_is_final_once_the_directory_is_lost(
    tmp_path: Path, damage: Callable[[Path], None], code: int
) -> None:
    data_dir = tmp_path / "data"
    data_dir.mkdir()
    (data_dir / "node.json").touch()
    with pytest.raises(FileFault) as caught, _prevent_restart_if_lost(data_dir):
        damage(data_dir)
        raise FileFault("a write failed")
    assert caught.value.exit_code == code
