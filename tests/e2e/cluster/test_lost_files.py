"""A running node whose data directory, or a file in it, is deleted or replaced."""

from __future__ import annotations

import os
import shutil
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from heroctl_core import ControlPlane, Mode
from heroctl_core.crypto.keys import generate_key_file, load_key_file
from heroctl_core.errors import NodeFault, OutcomeUnknown, ReadOnly
from heroctl_core.node.offline.restore import open_restore
from heroctl_core.node.offline.settings import LocalSettings
from heroctl_core.raft.datadir import file_monitor
from heroctl_core.recovery.facts import RestoreOptions
from tests.harness.polling import wait

SEGMENT = "generations/*/log/*.segment"


@pytest.fixture
def plane(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[ControlPlane]:
    monkeypatch.setattr(file_monitor, "_CHECK_EVERY_S", 0.01)
    generate_key_file(tmp_path / "key")
    with ControlPlane.open(data_dir=tmp_path / "data", key_file=tmp_path / "key") as opened:
        opened.jobs.put("web", {"replicas": 1})
        yield opened


def move_away(path: Path) -> None:
    path.rename(path.with_name("moved"))


def replace_with_copy(path: Path) -> None:
    copy = path.with_name("copy")
    shutil.copytree(path, copy) if path.is_dir() else shutil.copy(path, copy)
    move_away(path)
    copy.rename(path)


@pytest.mark.parametrize(
    ("pattern", "damage"),
    [
        ("data", shutil.rmtree),
        ("data", move_away),
        ("data", replace_with_copy),
        (f"data/{SEGMENT}", Path.unlink),
        (f"data/{SEGMENT}", replace_with_copy),
        (f"data/{SEGMENT}", lambda path: os.truncate(path, 0)),
    ],
)
def test_the_next_write_is_not_acknowledged(
    plane: ControlPlane,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    pattern: str,
    damage: Callable[[Path], None],
) -> None:
    monkeypatch.setattr(file_monitor.FileMonitor, "check_if_due", lambda *_: None)
    (path,) = tmp_path.glob(pattern)
    plane._runtime.call(lambda: damage(path)).result()
    with pytest.raises((OutcomeUnknown, ReadOnly, NodeFault), match="deleted, moved or replaced"):
        plane.jobs.put("db", {})
    assert not list(tmp_path.glob("*/suspect.json"))


@pytest.mark.parametrize("damage", [shutil.rmtree, move_away, replace_with_copy])
def test_an_idle_node_stops_without_its_directory(
    plane: ControlPlane, tmp_path: Path, damage: Callable[[Path], None]
) -> None:
    damage(tmp_path / "data")
    assert "the data directory" in str(wait(lambda: plane.fault, 30))


@pytest.mark.parametrize(
    "pattern",
    ["lock", "node.json", "CURRENT", "generations/*/header.json", "generations/*/dumps/*", SEGMENT],
)
def test_the_state_can_be_rescued_after_a_file_is_lost(
    plane: ControlPlane, tmp_path: Path, pattern: str
) -> None:
    node = plane._runtime.node
    assert node is not None
    plane._runtime.call(node.begin_dump).result()
    wait(lambda: node.log.dump)
    (path,) = (tmp_path / "data").glob(pattern)
    path.unlink()
    wait(lambda: plane.status().mode is Mode.READ_ONLY, 30)
    assert any(str(path) in warning for warning in plane.status().to_json()["warnings"])
    with pytest.raises(ReadOnly, match="was deleted"):
        plane.jobs.put("db", {})

    plane.snapshot.save(tmp_path / "rescue.tar.gz")
    local = LocalSettings(tmp_path / "new", [load_key_file(tmp_path / "key")])
    with open_restore(
        tmp_path / "rescue.tar.gz", local, RestoreOptions(), probe=lambda _: []
    ) as prepared:
        assert prepared.content.view.get("jobs", "web") is not None
