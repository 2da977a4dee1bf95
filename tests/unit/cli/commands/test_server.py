"""What `heroctl server` tells systemd: that it is alive, and when not to restart it."""

from __future__ import annotations

import os
import shutil
import socket
from collections.abc import Callable
from pathlib import Path

import pytest

from heroctl_cli.commands.server import Watchdog, _could_found_cluster, _prevent_restart_if_lost
from heroctl_core.config.model import Backup, Cluster, Config, Continuous, Raft, Storage
from heroctl_core.errors import FileFault
from tests.harness.clock import ManualClock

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


def test_watchdog_is_notified_only_while_the_engine_ticks(monkeypatch: pytest.MonkeyPatch) -> None:
    """It is notified three times per interval, unless the last tick is half an interval old."""
    name = f"\0heroctl-watchdog-{os.getpid()}"
    monkeypatch.setenv("NOTIFY_SOCKET", "@" + name[1:])
    clock = ManualClock()
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK) as manager:
        manager.bind(name)

        def count_notifications(watchdog: Watchdog, *, tick_age_s: float) -> int:
            for _ in range(60):  # Simulate one minute.
                watchdog.send_keepalive_if_due(tick_age_s)
                clock.advance(1.0)
            count = 0
            while True:
                try:
                    assert manager.recv(100) == b"WATCHDOG=1"
                    count += 1
                except BlockingIOError:
                    return count

        enabled = Watchdog({"WATCHDOG_USEC": "60000000", "WATCHDOG_PID": str(os.getpid())}, clock)
        assert count_notifications(enabled, tick_age_s=0.05) == 3
        assert count_notifications(enabled, tick_age_s=31.0) == 0
        assert count_notifications(Watchdog({}, clock), tick_age_s=0.0) == 0
        other_process = Watchdog({"WATCHDOG_USEC": "60000000", "WATCHDOG_PID": "1"}, clock)
        assert count_notifications(other_process, tick_age_s=0.0) == 0
