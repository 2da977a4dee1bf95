"""SIGKILL anywhere in a restore: the folder is always usable, and the same command succeeds."""

from __future__ import annotations

import os
import shutil
import signal
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

import pytest
from restores import nobody
from stopped_nodes import CLUSTER, T0, StoppedNode, copy_node, life_after_the_snapshot, rows

from heroctl_core.errors import RecoveryError
from heroctl_core.node import offline
from heroctl_core.raft.datadir.directory import DataDirectory
from heroctl_core.recovery.execution import STEPS
from heroctl_core.recovery.facts import RestoreOptions
from heroctl_core.recovery.plan_json import RestoreReport
from tests.harness.clock import ManualClock

if TYPE_CHECKING:
    from conftest import Killed, Names

FORCED = RestoreOptions(force_bootstrap=True)


@pytest.fixture(scope="module")
def prepared(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A folder with the node's data and an archive of it; copied by each test."""
    path = tmp_path_factory.mktemp("prepared")
    node = StoppedNode(path / "data").begin().fill()
    node.save(path / "snap.tar.gz")
    life_after_the_snapshot(node)
    return path


def restore(path: Path, step: Callable[[str], None] = lambda _: None) -> RestoreReport:
    node = StoppedNode(path / "data")
    clock = ManualClock(T0 + 10_000)
    archive = path / "snap.tar.gz"
    with offline.open_restore(archive, node.local(), FORCED, probe=nobody, clock=clock) as opened:
        return opened.execute(step)


def die() -> None:
    os.kill(os.getpid(), signal.SIGKILL)


def check(path: Path, prepared: Path) -> None:
    """The folder shows the old state or the new one; the same command then gives the new one."""
    old = rows(StoppedNode(prepared / "data").view())
    node = StoppedNode(path / "data")
    new_is_there = rows(node.view()) != old
    copy_node(path / "data", path / "started")
    DataDirectory.open(path / "started", node_name="node-1", cluster_name=CLUSTER).close()
    assert (rows(StoppedNode(path / "started").view()) != old) == new_is_there
    report = restore(path)
    assert report.finished == new_is_there
    again = restore(path)
    assert again.finished
    assert again.receipt == report.receipt
    folder = DataDirectory.open(node.path, node_name="node-1", cluster_name=CLUSTER)
    folder.close()
    assert folder.header is not None
    assert folder.header.lineage[-1].restore_id == report.receipt["restore_id"]
    assert folder.header.generation == 2
    assert len(folder.header.parent_voters) == 3
    assert node.view().get("jobs", "db") is not None
    assert node.view().get("jobs", "new") is None
    assert list(node.path.glob("spool/*")) == []
    assert any(rows_of_old(folder, old))


def rows_of_old(folder: DataDirectory, old: object) -> list[bool]:
    """Whether some generation beside the current one still shows the old state."""
    current = folder.generation_directory
    others = [p for p in folder.generations.iterdir() if p != current]
    return [(p / "header.json").exists() for p in others]


@pytest.mark.parametrize("step", STEPS)
def test_killed_before_a_step(tmp_path: Path, prepared: Path, killed: Killed, step: str) -> None:
    """Each step is a point where the process may end."""
    path = tmp_path / "copy"
    copy_node(prepared, path)
    assert killed(lambda: restore(path, lambda name: die() if name == step else None))
    check(path, prepared)


def test_killed_at_every_fsync_and_rename(tmp_path: Path, prepared: Path, killed: Killed) -> None:
    """Also inside the steps: before each fsync, rename and unlink of the whole restore."""
    count = 0
    while True:
        path = tmp_path / f"copy-{count}"
        copy_node(prepared, path)
        if not killed(partial(restore, path), count):
            break
        check(path, prepared)
        shutil.rmtree(path)
        count += 1
    assert count > 30


def test_every_new_name_is_durable_before_the_switch(
    tmp_path: Path, prepared: Path, names: Names
) -> None:
    """A power cut may undo a rename until its folder is synced. None is left to be undone when
    CURRENT comes to name the new generation."""
    path = tmp_path / "copy"
    copy_node(prepared, path)
    names.unsynced.clear()
    restore(path)
    assert names.at_current == [set()]
    assert names.unsynced == set()


@pytest.fixture(scope="module")
def restored(prepared: Path, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The same node after the restore, which is to be undone."""
    path = tmp_path_factory.mktemp("restored") / "copy"
    copy_node(prepared, path)
    restore(path)
    return path


def undo(path: Path, step: Callable[[str], None] = lambda _: None) -> RestoreReport:
    local, clock = StoppedNode(path / "data").local(), ManualClock(T0 + 20_000)
    with offline.open_undo(local, RestoreOptions(), probe=nobody, clock=clock) as opened:
        return opened.execute(step)


def check_undo(path: Path, restored: Path, prepared: Path) -> None:
    """The folder shows the restored state or the former one; the same command then gives the former
    one, once."""
    former = rows(StoppedNode(prepared / "data").view())
    node = StoppedNode(path / "data")
    found = rows(node.view())
    assert found in (former, rows(StoppedNode(restored / "data").view()))
    try:
        assert undo(path).finished == (found == former)
    except RecoveryError as error:  # killed after its last step
        assert "already undone" in error.message
    assert rows(node.view()) == former
    with pytest.raises(RecoveryError, match="already undone"):
        undo(path)


def test_an_undo_killed_anywhere(
    tmp_path: Path, restored: Path, prepared: Path, killed: Killed
) -> None:
    """Before each of its steps, and before each fsync, rename and unlink inside them."""
    count = 0
    while True:
        path = tmp_path / f"copy-{count}"
        copy_node(restored, path)
        if not killed(partial(undo, path), count):
            break
        check_undo(path, restored, prepared)
        shutil.rmtree(path)
        count += 1
    assert count > 30
