"""The way back from a restore: what it brings, when there is none, and that it is one way only."""

from __future__ import annotations

import shutil
from base64 import b64encode
from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
from restores import LATER, nobody, restore
from stopped_nodes import KEY, StoppedNode, life_after_the_snapshot, opened_secret, rows

from heroctl_core.catalogue.access_control.authorization import OPERATOR
from heroctl_core.config.model import Cluster
from heroctl_core.control_plane import ControlPlane
from heroctl_core.errors import RecoveryError
from heroctl_core.node import offline
from heroctl_core.raft.datadir.identity import read_json
from heroctl_core.recovery.facts import RestoreOptions, TargetFacts
from heroctl_core.recovery.plan_json import RestoreReport
from heroctl_core.recovery.restore import find_replaced_generation


@pytest.fixture
def restored(tmp_path: Path) -> StoppedNode:
    """A node that went back to a snapshot; what it had before is in `former`."""
    node = StoppedNode(tmp_path / "data").begin().fill()
    archive = node.save(tmp_path / "snap.tar.gz")
    life_after_the_snapshot(node)
    restore(archive, node.local())
    return node


def undo(node: StoppedNode, *, stop_before: str = "") -> RestoreReport:
    def step(name: str) -> None:
        if name == stop_before:
            raise KeyboardInterrupt

    with offline.open_undo(node.local(), RestoreOptions(), probe=nobody, clock=LATER) as opened:
        return opened.execute(step)


def test_the_former_rows_are_back_in_a_new_generation(tmp_path: Path) -> None:
    """All of them, secrets too; revision and epoch go on, and the receipt says that it was an
    undo. What was restored is in a safety copy."""
    node = StoppedNode(tmp_path / "data").begin().fill()
    archive = node.save(tmp_path / "snap.tar.gz")
    life_after_the_snapshot(node)
    before = node.view()
    restore(archive, node.local())
    went_back = node.view()
    report = undo(node)
    view = node.view()
    assert rows(view) == rows(before) != rows(went_back)
    assert opened_secret(view, KEY) == b"hunter2"
    assert view.revision > went_back.revision > before.revision
    assert view.epoch == went_back.epoch + 1
    receipt = read_json(node.path / "receipt.json")
    assert (receipt["generation"], receipt["undo"]) == (3, True)
    assert report.safety_copy is not None
    assert report.safety_copy.exists()


def test_it_is_done_once(restored: StoppedNode) -> None:
    """A second one does not bring the restored state back by accident."""
    undo(restored)
    with pytest.raises(RecoveryError, match="already undone at 2026-") as caught:
        undo(restored)
    assert "safety copy" in str(caught.value.hint)


def test_killed_at_the_end_it_is_only_finished(restored: StoppedNode) -> None:
    """After the switch the receipt is missing: the same command writes it, before the switch it
    begins anew."""
    for step, finished in (("switch", False), ("receipt", True)):
        with pytest.raises(KeyboardInterrupt):
            undo(restored, stop_before=step)
        if finished:
            assert undo(restored).finished
    assert read_json(restored.path / "receipt.json")["generation"] == 3


def test_the_former_generation_is_not_kept_for_ever(restored: StoppedNode) -> None:
    """Then the hint is the safety copy, which exists."""
    (former,) = (restored.path / "generations").glob("1-*")
    shutil.rmtree(former)
    with pytest.raises(RecoveryError, match=f"{former.name}, which the restore replaced") as caught:
        undo(restored)
    assert Path(str(caught.value.hint).rpartition(" ")[2]).exists()


def test_what_was_restored_online_since_is_not_jumped_over(
    node: StoppedNode, archive: Path, tmp_path: Path
) -> None:
    """The newest restore replaced no generation; one before it did, maybe long ago."""
    key_file = tmp_path / "backup.key"
    key_file.write_bytes(b64encode(b"k" * 32) + b"\n")
    key_file.chmod(0o600)
    new = StoppedNode(tmp_path / "new")
    for _ in range(2):  # the second one replaces what the first one made
        restore(archive, replace(new.local(), cluster_name=Cluster().name))
    with ControlPlane.open(data_dir=new.path, key_file=key_file) as plane:
        plane.lifecycle.restore_online(archive, RestoreOptions(), OPERATOR)
    with pytest.raises(RecoveryError, match="an online restore followed") as caught:
        undo(new)
    assert "before-restore-3-*.tar.gz" in str(caught.value.hint)


RECEIPT = {"generation": 2, "restore_id": "b", "restored_at": "then", "former": "1-a"}
PRESENT = TargetFacts("node-1", "m", "prod", "c", lineage=((1, "a"), (2, "b")), receipt=RECEIPT)


@pytest.mark.parametrize(
    ("receipt", "words"),
    [
        ({}, "not restored on this node"),
        ({**RECEIPT, "restore_id": "other"}, "not restored on this node"),
        ({**RECEIPT, "former": None}, "was empty before the restore of then"),
        ({**RECEIPT, "undo": True}, "already undone at then"),
    ],
)
def test_nothing_to_undo(receipt: Mapping[str, Any], words: str) -> None:
    """The newest restore must be that of the present generation, and have replaced something."""
    assert find_replaced_generation(PRESENT) == "1-a"
    with pytest.raises(RecoveryError, match=words):
        find_replaced_generation(replace(PRESENT, receipt=receipt))
