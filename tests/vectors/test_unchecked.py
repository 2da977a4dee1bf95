"""A data directory and a snapshot with every value that release 0.5.0 let in unchecked."""

from __future__ import annotations

import tarfile
from pathlib import Path

import pytest

from heroctl_core import ControlPlane
from heroctl_core.crypto.keys import BackupKey
from heroctl_core.recovery.restore_tests.checks import (
    ExpectedState,
    examine_archive,
    verify_restored_state,
)
from heroctl_core.services.maintenance import CatalogueMaintenance
from heroctl_core.state.invariants import find_violations
from tests.harness.raft.snapshots import write_raft_snapshot
from tests.vectors.save_unchecked import HUGE, open_plane

pytestmark = pytest.mark.process

VECTOR = Path(__file__).with_name("unchecked-0.5.0.tar.xz")


@pytest.fixture
def directory(tmp_path: Path) -> Path:
    with tarfile.open(VECTOR) as archive:
        for member in archive:  # Extraction by root would restore the owner.
            member.uid = member.gid = tmp_path.stat().st_uid
            member.uname = member.gname = ""
        archive.extraction_filter = lambda member, _: member  # since 3.11.4 only
        archive.extractall(tmp_path)
    return tmp_path


def check_rows(plane: ControlPlane, names: list[str]) -> None:
    assert [(n.name, n.ttl_s) for n in plane.nodes.list()] == [(name, HUGE) for name in names]
    assert [token.expires_ms for token in plane.acl.list_tokens()] == [HUGE] * len(names)
    assert [plane.extensions["members"].get(name) for name in names] == [b""] * len(names)
    assert find_violations(plane.view()) == []


def restore_and_verify(plane: ControlPlane, archive: Path) -> None:
    examined = examine_archive(archive, [BackupKey(b"k" * 32)])
    assert isinstance(examined, ExpectedState)
    plane.snapshot.restore(archive, confirm_cluster="heroctl")
    rows = {kind: found for kind, found in examined.rows.items() if kind != "metrics"}
    checks = verify_restored_state(plane.view(), rows, None)
    assert [check for check in checks if not check.passed] == []


def test_log_opens_and_can_be_dumped_saved_and_restored(directory: Path) -> None:
    dumps = directory.glob("data/generations/*/dumps/*")
    old_dumps = set(dumps)
    with open_plane(directory) as plane:
        assert [job.name for job in plane.jobs.list()] == ["later"]
        assert plane.ingress.list() == []
        check_rows(plane, ["dumped", "logged"])
        write_raft_snapshot(plane)
    assert plane.fault is None
    assert set(directory.glob("data/generations/*/dumps/*")) - old_dumps
    with open_plane(directory) as plane:
        plane.snapshot.save(directory / "new.tar.gz")
        plane.extensions["members"].call(b"unsaved")
        restore_and_verify(plane, directory / "new.tar.gz")
        assert plane.extensions["members"].get("unsaved") is None
        check_rows(plane, ["dumped", "logged"])


def test_snapshot_is_restored_online(directory: Path) -> None:
    with open_plane(directory) as plane:
        restore_and_verify(plane, directory / "snapshot.tar.gz")
        check_rows(plane, ["dumped"])


def test_silent_node_with_a_huge_ttl_is_marked_lost(directory: Path) -> None:
    with open_plane(directory) as plane:
        maintenance = CatalogueMaintenance(plane._runtime, plane._catalogue, lambda: 0.0)
        maintenance.update_nodes()
        assert [node.state for node in plane.nodes.list()] == ["lost", "lost"]
