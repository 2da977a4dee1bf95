"""An embedded node that fails: a wrong key, a disk that cannot sync, an exception in the engine."""

from __future__ import annotations

import errno
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from unittest.mock import Mock

import pytest

from heroctl_core.config.model import AlertChannel, Backup, Secret
from heroctl_core.crypto.keys import generate_key_file
from heroctl_core.errors import (
    CommandRejected,
    FileFault,
    HeroctlError,
    LogFault,
    NodeFault,
    NoKey,
    OutcomeUnknown,
    PartialCopy,
    RecoveryError,
    WrongKey,
)
from heroctl_core.node.backups.services import NodeBackups
from heroctl_core.node.control_plane import ControlPlane
from heroctl_core.raft.log.disk import Disk
from heroctl_core.state.commands import PutJob
from heroctl_core.state.outcome import Applied
from tests.harness.paths import ROOT
from tests.harness.polling import wait
from tests.harness.sites.three_nodes import DEADLINE_S


def test_wrong_key_fails_open_with_code_8(tmp_path: Path) -> None:
    key_file = tmp_path / "node" / "cluster.key"
    with ControlPlane.open(data_dir=tmp_path / "node") as plane:
        plane.secrets.put("db-password", b"geheim")
    right = key_file.read_bytes()
    key_file.unlink()
    generate_key_file(key_file)
    with pytest.raises(WrongKey) as caught:
        ControlPlane.open(data_dir=tmp_path / "node")
    assert caught.value.exit_code == 8
    key_file.write_bytes(right)
    with ControlPlane.open(data_dir=tmp_path / "node") as plane:
        assert plane.secrets.get("db-password").value == b"geheim"


def test_world_readable_key_is_refused(tmp_path: Path) -> None:
    key_file = tmp_path / "backup.key"
    generate_key_file(key_file)
    key_file.chmod(0o644)
    for _ in range(2):
        with pytest.raises(NoKey, match="0644") as caught:
            ControlPlane.open(data_dir=tmp_path / "node", key_file=key_file)
        assert caught.value.exit_code == 8
        assert "chmod 600" in str(caught.value.hint)


def test_failed_backup_start_leaves_node_usable(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A failed open releases the directory, and a failed reload can be repeated."""

    def fail(_: NodeBackups) -> None:
        raise FileFault("no room for their folder")

    # A node without a key fails its first snapshot, if that begins before it has closed.
    with suppress(PartialCopy), ControlPlane.open(data_dir=tmp_path) as plane:
        channel = AlertChannel("webhook", "ops", url=Secret("http://127.0.0.1:9"))
        config = replace(plane.config, backup=Backup(enabled=True), alerts=(channel,))
        with monkeypatch.context() as broken, pytest.raises(FileFault):
            broken.setattr(NodeBackups, "start", fail)
            plane.reload(config)
        assert plane._wiring.periodic_tasks._thread.is_alive()
        plane.reload(config)
        assert plane._wiring.backups.services.scheduler is not None
        assert list(plane.alerts.deliveries) == ["ops"]
    with monkeypatch.context() as broken, pytest.raises(FileFault):
        broken.setattr(NodeBackups, "start", fail)
        ControlPlane.open(data_dir=tmp_path)
    ControlPlane.open(data_dir=tmp_path).close()


def test_snapshot_requires_key_file(tmp_path: Path) -> None:
    key_file = tmp_path / "backup.key"
    generate_key_file(key_file)
    with ControlPlane.open(data_dir=tmp_path / "one", key_file=key_file) as plane:
        plane.jobs.put("web", {})
        plane.secrets.put("db-password", b"geheim")
        saved = plane.snapshot.save(tmp_path / "snap.tar.gz")
    assert saved.counts == {"jobs": 1, "secrets": 1, "acl_rules": 0, "nodes": 0}
    assert not saved.stale
    assert (tmp_path / "snap.tar.gz").stat().st_size == saved.size_bytes
    with (
        ControlPlane.open(data_dir=tmp_path / "two") as plane,
        pytest.raises(NoKey, match="without a cluster key") as caught,
    ):
        plane.snapshot.save(tmp_path / "other.tar.gz")
    assert "backup.encryption_key_file" in str(caught.value.hint)
    assert not (tmp_path / "other.tar.gz").exists()


def test_engine_exception_stops_node_and_fails_pending_writes(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    plane = ControlPlane.open(data_dir=tmp_path)
    plane.jobs.put("web", {"replicas": 3})

    def break_the_machine() -> None:
        plane._runtime.machine.apply = None  # type: ignore[method-assign,assignment]

    plane._runtime.call(break_the_machine).result(DEADLINE_S)
    waiting = [plane.submit(PutJob(f"job-{i}", b"\x80", {})) for i in range(10)]
    errors = [future.exception(DEADLINE_S) for future in waiting]
    assert all(isinstance(error, HeroctlError) for error in errors), errors
    wait(lambda: plane.status().raft.role == "stopped")
    assert "the engine stopped" in str(plane.fault)
    assert any(record.levelname == "CRITICAL" for record in caplog.records)
    assert any("the engine stopped" in warning for warning in plane.status().raft.warnings)
    with pytest.raises(NodeFault, match="the engine stopped"):
        plane.jobs.put("web", {})
    assert plane.jobs.get("web", consistency="stale").spec == {"replicas": 3}
    plane.close()
    with ControlPlane.open(data_dir=tmp_path) as again:
        assert isinstance(again.submit(PutJob("after", b"\x80", {})).result(DEADLINE_S), Applied)


def test_failed_sync_stops_node_until_reboot(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The page cache may show data that the disk lacks, so reopening is refused."""
    plane = ControlPlane.open(data_dir=tmp_path)
    plane.jobs.put("web", {})

    def fail(_disk: Disk, _fd: int) -> None:
        raise OSError(errno.EIO, "Input/output error")

    with monkeypatch.context() as broken:
        broken.setattr(Disk, "sync_data", fail)
        errors = [
            plane.submit(PutJob(f"job-{i}", b"\x80", {})).exception(DEADLINE_S) for i in range(3)
        ]
    assert isinstance(errors[0], OutcomeUnknown)
    assert all(isinstance(error, OutcomeUnknown | NodeFault) for error in errors)
    wait(lambda: plane.status().raft.role == "stopped")
    assert isinstance(plane.fault, LogFault)
    assert str(tmp_path) in str(plane.fault)
    plane.close()
    with pytest.raises(NodeFault, match="may be inconsistent after a failed write") as caught:
        ControlPlane.open(data_dir=tmp_path)
    assert "reboot" in str(caught.value.hint)


def test_engine_call_exception_reaches_caller(tmp_path: Path) -> None:
    with ControlPlane.open(data_dir=tmp_path) as plane:

        def fail() -> None:
            raise LookupError("of the caller")

        with pytest.raises(LookupError, match="of the caller"):
            plane._runtime.call(fail).result(DEADLINE_S)
        plane.jobs.put("web", {})


def test_node_that_regained_quorum_is_not_frozen(tmp_path: Path) -> None:
    """The caller's view may be outdated, so the engine checks the quorum again."""
    with ControlPlane.open(data_dir=tmp_path) as plane:
        runtime = plane._runtime
        with pytest.raises(RecoveryError, match="has a quorum again"):
            runtime.call(lambda: runtime.freeze("a forced bootstrap")).result()
        assert not (tmp_path / "frozen.json").exists()
        plane.jobs.put("web", {})


def test_rejected_write_does_not_affect_node(tmp_path: Path) -> None:
    with ControlPlane.open(data_dir=tmp_path) as plane:
        revision = plane.jobs.put("web", {}, expect=0).revision
        with pytest.raises(CommandRejected) as caught:
            plane.jobs.put("web", {}, expect=0)
        assert caught.value.reason == "conflict"
        assert plane.jobs.put("web", {}, expect=revision).revision > revision


def test_node_opens_again_after_ctrl_c_while_it_was_built(tmp_path: Path) -> None:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(NodeBackups, "__init__", Mock(side_effect=KeyboardInterrupt))
        # A notebook keeps the traceback, and with it the unfinished node.
        with pytest.raises(KeyboardInterrupt) as interrupted:
            ControlPlane.open(data_dir=tmp_path)
    with ControlPlane.open(data_dir=tmp_path) as node:
        node.settings.put("a", 1)
        assert node.settings.get("a").value == 1
    assert interrupted.traceback


def test_other_version_of_pysyncobj_is_refused(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("heroctl_core.raft.consensus.pysyncobj_adapter.VERSION", "0.3.15")
    with pytest.raises(NodeFault, match=r"pysyncobj 0\.3\.15 is installed") as caught:
        ControlPlane.open(data_dir=tmp_path / "state")
    assert f'"{str(caught.value.hint).split()[-1]}"' in (ROOT / "pyproject.toml").read_text()
    assert not (tmp_path / "state").exists()
