"""A scheduled restore test whose node is stopped, killed or restored."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from types import SimpleNamespace

import pytest

from heroctl_cli.main import run
from heroctl_core import ControlPlane
from heroctl_core.base.local_ports import find_free_ports
from heroctl_core.base.threads.closing_timer import ClosingTimer
from heroctl_core.config import model
from heroctl_core.crypto.keys import generate_key_file
from heroctl_core.node import periodic_tasks
from heroctl_core.node.backups import scratch_node
from heroctl_core.recovery.restore_tests import service
from heroctl_core.services.backup_records.backup_records import Archive, CopyState, Verdict
from heroctl_core.services.backup_records.declarations import STARTED_TEST
from tests.harness.polling import DEADLINE_S, wait

HELD_CHILD = (sys.executable, "-c", "import signal; signal.pause()")


@pytest.fixture
def children(monkeypatch: pytest.MonkeyPatch) -> Iterator[list[subprocess.Popen[str]]]:
    """Replace every scratch process with one that never ends, and collect them."""
    started: list[subprocess.Popen[str]] = []
    popen = subprocess.Popen

    def start_held(_command: list[str], **options: object) -> subprocess.Popen[str]:
        started.append(popen(HELD_CHILD, **options))  # type: ignore[call-overload]
        return started[-1]

    monkeypatch.setattr(scratch_node.subprocess, "Popen", start_held)
    yield started
    for child in started:
        child.kill()


@pytest.fixture
def open_node(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Callable[[], ControlPlane]:
    """Return a function that starts a node whose first test is due once it has a backup."""

    def find_due(
        _: object, tests: list[object], archives: list[Archive], *__: object
    ) -> int | None:
        copies = [archive.copies["disk"] for archive in archives if "disk" in archive.copies]
        is_stored = any(copy.state is CopyState.OK for copy in copies)
        return 1 if is_stored and not tests else None

    monkeypatch.setattr(service, "find_due_test_ms", find_due)
    monkeypatch.setattr(periodic_tasks, "INTERVAL_S", 0.01)
    monkeypatch.setattr("heroctl_core.backup.runs.scheduler._INTERVAL_S", 0.05)
    monkeypatch.setattr("heroctl_core.node.restores.confirmation.CLAIM_WAIT_S", 0.1)
    generate_key_file(tmp_path / "key")
    (tmp_path / "store").mkdir()
    backup = model.Backup(
        enabled=True,
        encryption_key_file=(tmp_path / "key",),
        storage=(model.Storage("local", "disk", path=tmp_path / "store"),),
        test_restore=model.RestoreTest(enabled=True),
    )
    config = model.Config(
        node=model.Node(data_dir=tmp_path / "data"),
        raft=model.Raft(listen=f"127.0.0.1:{find_free_ports(1)[0]}"),
        backup=backup,
    )
    return lambda: ControlPlane.open(config, bootstrap=not config.node.data_dir.exists())


def test_clean_stop_repeats_the_test_and_a_killed_child_does_not(
    open_node: Callable[[], ControlPlane],
    children: list[subprocess.Popen[str]],
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    is_waiting = threading.Event()

    class ObservedEvent(threading.Event):
        def wait(self, timeout: float | None = None) -> bool:
            is_waiting.set()
            return super().wait(DEADLINE_S)

    observed = SimpleNamespace(Event=ObservedEvent, Lock=threading.Lock)
    monkeypatch.setattr(scratch_node, "threading", observed)
    with open_node() as node:
        [child] = wait(lambda: children)
        wait(lambda: Path(f"/proc/{child.pid}/oom_score_adj").read_text() == "1000\n")
        assert STARTED_TEST.read(node.backups) is not None
        os.kill(child.pid, signal.SIGTERM)  # systemd signals every process of the unit.
        wait(lambda: is_waiting.is_set() or node.backups.restore_tests())
    with open_node() as node:
        wait(lambda: len(children) == 2 or node.backups.restore_tests())
        assert not node.backups.restore_tests()
        children[1].kill()
        [test] = wait(node.backups.restore_tests)
        assert test.verdict is Verdict.ERROR
        assert "memory" in str(test.error)
        wait(lambda: STARTED_TEST.read(node.backups) is None)


def test_closed_backup_services_start_no_test(
    open_node: Callable[[], ControlPlane], children: list[subprocess.Popen[str]]
) -> None:
    with open_node() as node:
        wait(lambda: children)
        # A shutdown stops the periodic tasks only later.
        node._wiring.backups.close(ClosingTimer(time.monotonic(), 0), DEADLINE_S, None)
        node._wiring.backups.begin_restore_test()
        assert STARTED_TEST.read(node.backups) is None


@pytest.mark.long
def test_restored_state_does_not_wait_for_the_test_of_its_backup(
    open_node: Callable[[], ControlPlane], children: list[subprocess.Popen[str]], tmp_path: Path
) -> None:
    with open_node() as node:
        wait(lambda: children)
        node.snapshot.save(tmp_path / "during.tar.gz")
    (tmp_path / "data").rename(tmp_path / "lost")
    options = ["--data-dir", str(tmp_path / "data"), "--key-file", str(tmp_path / "key")]
    options += ["--yes", "--confirm-cluster", "heroctl", "--others-destroyed"]
    assert run(["snapshot", "restore", str(tmp_path / "during.tar.gz"), *options]) == 0
    with open_node() as node:
        wait(lambda: len(children) == 2 or node.backups.restore_tests())
        assert not node.backups.restore_tests()
