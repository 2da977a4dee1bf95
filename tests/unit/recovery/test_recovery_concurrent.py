"""Tests that only one of two concurrent restores takes effect."""

from __future__ import annotations

import subprocess
import sys
from base64 import b64encode
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from threading import Event

import pytest

from heroctl_core.catalogue.access_control.authorization import Actor
from heroctl_core.control_plane import ControlPlane
from heroctl_core.errors import CommandRejected
from heroctl_core.node.restores import offline
from heroctl_core.recovery.applying.online_target import RunningClusterTarget
from heroctl_core.recovery.facts import RestoreOptions
from heroctl_core.recovery.planning.plan import RestorePlan
from tests.harness.backups.restores import LATER, PLAIN, probe_no_peers
from tests.harness.backups.stopped_nodes import CLUSTER, StoppedNode, life_after_the_snapshot, rows

pytestmark = pytest.mark.process

WAIT_S = 30.0
ROOT = Actor("root", operator=True, source="test")

Rows = dict[tuple[str, str], bytes]


@pytest.fixture
def key_file(tmp_path: Path) -> Path:
    path = tmp_path / "backup.key"
    path.write_bytes(b64encode(b"k" * 32) + b"\n")
    path.chmod(0o600)
    return path


@pytest.fixture
def saved(node: StoppedNode, archive: Path) -> Rows:
    """Return the rows of `archive`, after saving a later state to later.tar.gz."""
    found = rows(node.view())
    life_after_the_snapshot(node)
    node.save(archive.with_name("later.tar.gz"))
    return found


def test_second_offline_restore_finds_the_directory_in_use(
    node: StoppedNode, archive: Path, saved: Rows, key_file: Path
) -> None:
    before = rows(node.view())
    with offline.open_restore(
        archive, node.local(), PLAIN, probe=probe_no_peers, clock=LATER
    ) as first:
        words = ("snapshot", "restore", archive.with_name("later.tar.gz"), "--data-dir", node.path)
        yes = ("--key-file", key_file, "--yes", "--confirm-cluster", CLUSTER)
        command = [sys.executable, "-m", "heroctl_cli", *words, *yes]
        second = subprocess.run(command, capture_output=True, text=True, check=False)
        assert second.returncode == 13 and f"{node.path} is in use by" in second.stderr
        first.execute()
    assert rows(node.view()) == saved != before


def test_second_online_restore_is_refused(
    node: StoppedNode, archive: Path, saved: Rows, key_file: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    sent = Event()
    proceed = Event()
    publish = RunningClusterTarget.publish

    def slow(target: RunningClusterTarget, plan: RestorePlan) -> None:
        publish(target, plan)
        sent.set()
        assert proceed.wait(WAIT_S)

    monkeypatch.setattr(RunningClusterTarget, "publish", slow)
    options = RestoreOptions(confirm_cluster=node.cluster_id, by="root")
    data_dir = key_file.with_name("running")
    with (
        ControlPlane.open(data_dir=data_dir, key_file=key_file) as plane,
        ThreadPoolExecutor(1) as pool,
    ):
        first = pool.submit(plane.lifecycle.restore_online, archive, options, ROOT)
        try:
            assert sent.wait(WAIT_S), first.exception(0)
            with pytest.raises(CommandRejected, match="another restore into this cluster"):
                plane.lifecycle.restore_online(archive.with_name("later.tar.gz"), options, ROOT)
        finally:
            proceed.set()
        first.result(WAIT_S)
        assert {k: r for k, r in rows(plane.view()).items() if k[0] != "backups"} == saved
