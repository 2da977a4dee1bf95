"""The verdict of `backup status` on running nodes, and what `backup verify` adds to it."""

from __future__ import annotations

import os
from contextlib import ExitStack
from pathlib import Path

import pytest

from heroctl_core import Client, ControlPlane, SnapshotHooks, generate_key_file
from heroctl_core.backup.repair.service import SelfRepair
from heroctl_core.base.local_ports import find_free_ports
from heroctl_core.errors import PartialCopy
from heroctl_core.node.hooks import data_thread
from heroctl_core.services.access_control.authorization import OPERATOR
from tests.harness.forked import run_command
from tests.harness.operators.operated_site import corrupt
from tests.harness.polling import wait
from tests.harness.shop import Shop


@pytest.fixture(autouse=True)
def _site(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    generate_key_file("key")
    Path("far").mkdir()


def run(*words: str) -> int:
    return run_command(*words, env=os.environ | {"HEROCTL_DATA_DIR": "state"}).returncode


def test_healthy_members_report_no_failure_until_the_quorum_is_lost() -> None:
    peers = [f"127.0.0.1:{port}" for port in find_free_ports(3)]
    with ExitStack() as stack:
        nodes = []
        for number, address in enumerate(peers):
            node = ControlPlane.open(
                data_dir=f"n{number}",
                key_file="key",
                backup="far",
                listen=address,
                peers=peers,
                wait_s=0,
            )
            stack.callback(node.close)
            nodes.append(node)
        wait(lambda: all(node.status().is_ready for node in nodes))
        wait(nodes[0].backups.run)
        assert [node.backups.status().failures for node in nodes] == [(), (), ()]
        survivor, other, leader = sorted(nodes, key=lambda n: n.status().raft.role == "leader")
        leader.close()
        wait(lambda: survivor.settings.put("elected", 1))
        assert survivor.backups.status().failures == ()
        other.close()
        wait(lambda: "until there is a quorum" in "".join(survivor.backups.status().failures))


def test_hook_with_a_mistyped_path_fails_the_status_and_the_doctor(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(data_thread, "SAVE_EVERY_MIN_S", 0.05)
    monkeypatch.setattr(data_thread, "_SAVE_RETRY_MAX_S", 0.05)
    hooks = SnapshotHooks.sqlite("shop", "shpo.db")
    backup = {"storage": "far", "continuous": {"every_s": 1}}
    with ControlPlane.open(
        data_dir="state", key_file="key", backup=backup, extensions=[hooks], socket=True
    ) as cp:
        wait(lambda: "shpo.db" in "".join(cp.backups.status().failures))
        with Client(cp.address) as client:
            assert "extension shop cannot save" in client.backups.status().failures[0]
        failed = [each for each in cp._doctor.examine(actor=OPERATOR) if each.level == "fail"]
        assert [each.subject for each in failed] == ["hooks"]
        assert run("backup", "status") == run("backup", "doctor") == 1
        with pytest.raises(PartialCopy):
            cp.backups.run()
        Shop("shpo.db").add("order")
        cp.backups.run()
        wait(lambda: not cp.backups.status().failures)
        assert (run("backup", "status"), run("backup", "doctor")) == (10, 0)


@pytest.mark.parametrize("is_command", [False, True])
def test_verification_records_damage_but_no_deletion_in_the_nodes_own_directory(
    monkeypatch: pytest.MonkeyPatch, is_command: bool
) -> None:
    monkeypatch.setattr(SelfRepair, "run_due", lambda _: None)
    with ControlPlane.open(data_dir="state", key_file="key", backup="far", socket=True) as cp:

        def is_intact() -> bool:
            if is_command:
                return run("backup", "verify") == 0
            return not any(each.problems for each in cp._repository.verify().destinations)

        cp.backups.run()  # The first scheduled snapshot must not have the revision of the next.
        cp.settings.put("earlier", 1)
        damaged = cp.backups.run().archive
        cp.settings.put("later", 1)
        Path("state/backups", cp.backups.run().archive).unlink()
        assert is_intact()
        corrupt(Path("state/backups", damaged))
        assert not is_intact()
        [snapshot] = [each for each in cp.backups.status().snapshots if each.name == damaged]
        assert snapshot.copies[f"local@{cp.config.node.name}"] == "failed"
