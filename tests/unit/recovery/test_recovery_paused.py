"""Tests for a cluster that was restored with --paused."""

from __future__ import annotations

from base64 import b64encode
from pathlib import Path

import pytest

from heroctl_core.control_plane import ControlPlane
from heroctl_core.errors import RecoveryError
from heroctl_core.node.restores import offline
from heroctl_core.node.restores.offline import LocalSettings
from heroctl_core.recovery.facts import RestoreOptions
from tests.harness.backups.stopped_nodes import KEY, StoppedNode

pytestmark = pytest.mark.process


def test_pause_survives_restarts_until_resumed(tmp_path: Path) -> None:
    archive = StoppedNode(tmp_path / "source").begin().fill().save(tmp_path / "snap.tar.gz")
    path = tmp_path / "node"
    local = LocalSettings(path, [KEY], wrapping=KEY, cluster_name="heroctl")
    with offline.open_restore(
        archive, local, RestoreOptions(paused=True), probe=lambda _: []
    ) as opened:
        assert "cluster resume" in opened.plan.next_steps[-1]
        assert opened.execute().receipt["paused"] is True
    key_file = tmp_path / "backup.key"
    key_file.write_bytes(b64encode(b"k" * 32) + b"\n")
    key_file.chmod(0o600)
    for _ in range(2):
        with ControlPlane.open(data_dir=path, key_file=key_file) as plane:
            shown = plane.status().to_json()
            assert shown["is_paused"] is True
            assert shown["warnings"][0].startswith("PAUSED since the restore")
    with ControlPlane.open(data_dir=path, key_file=key_file) as plane:
        # This flag confirms the timeline instead, which a copy under a new name does by itself.
        assert plane.lifecycle.resume(others_destroyed=True) == []
        assert plane.status().is_paused
        plane.lifecycle.resume(others_destroyed=False)
        assert not plane.status().is_paused
        with pytest.raises(RecoveryError, match="nothing to resume"):
            plane.lifecycle.resume(others_destroyed=False)
        done = plane.audit.list(rights=True)[-1]
        assert "paused" in str(done)
