"""Tests that a restore holds states in memory, but not the archive."""

from __future__ import annotations

import random
import subprocess
import sys
import sysconfig
from collections.abc import Iterator
from pathlib import Path

import pytest

from heroctl_core.backup.runs.save import write_view
from heroctl_core.base.codec import pack, pack_canonical
from heroctl_core.node.offline.restore import open_restore
from heroctl_core.recovery.facts import RestoreOptions
from heroctl_core.recovery.source.replay import load_snapshot_for_replay, read_snapshot_fingerprints
from heroctl_core.snapshot.manifest import ManifestHeader
from heroctl_core.state.cluster_commands import StageRows
from heroctl_core.state.commands import AppendMetrics
from heroctl_core.state.machine import StateMachine
from tests.harness.backups.stopped_nodes import KEY, T0, StoppedNode, job

ROWS = 40_000
ROW_BYTES = 1000  # Rows are incompressible, so the archive is as large as the state.
MB = 1_000_000
# The fixed overhead of a restore into an empty directory, and of one in place. The second also
# saves the old state and reads it back; zstd's thread then buffers more on a busy machine.
BUFFERS_MB = (20, 60)
# Free-threaded Python has larger objects, and its allocator gives memory back later.
AS_OBJECTS = 1.5 if sysconfig.get_config_var("Py_GIL_DISABLED") else 1.3
STAMP = {"created_ms": 1, "created_revision": 1, "modified_ms": 1, "revision": 1, "version": 1}
# This program restores and prints its peak memory.
PROGRAM = """
import sys
from pathlib import Path
from heroctl_core.crypto.keys import BackupKey
from heroctl_core.node.offline.restore import open_restore
from heroctl_core.node.offline.settings import LocalSettings
from heroctl_core.recovery.facts import RestoreOptions

local = LocalSettings(Path(sys.argv[2]), [BackupKey(b"k" * 32)])
with open_restore(Path(sys.argv[1]), local, RestoreOptions(), probe=lambda _: []) as opened:
    opened.execute()
lines = dict(line.split(":") for line in Path("/proc/self/status").read_text().splitlines())
print(lines["VmHWM"].split()[0])
"""


def make_archive(path: Path, count: int) -> Path:
    """Write an archive with `count` jobs."""

    def jobs() -> Iterator[tuple[str, str, bytes]]:
        for number in range(count):
            spec = pack_canonical({"v": random.Random(number).randbytes(ROW_BYTES)})
            fields = {**STAMP, "labels": {}, "spec": spec}
            yield "jobs", f"job-{number}", pack(dict(sorted(fields.items())))

    machine = StateMachine()
    machine.load(jobs(), revision=1, epoch=1, time_ms=1)
    head = ManifestHeader(*("prod", "0" * 32, ((1, "0" * 16),), 1, 1, 1, 1, 1, 1, "node-1"))
    write_view(path, machine.view(), head, [KEY], None, path.parent, b"")
    return path


def peak_mb(archive: Path, data_dir: Path) -> float:
    """Return the peak memory of a process that restores the archive."""
    command = [sys.executable, "-c", PROGRAM, archive, data_dir]
    done = subprocess.run(command, capture_output=True, text=True, check=True)
    return int(done.stdout) * 1024 / MB


@pytest.mark.process
def test_archive_is_never_fully_in_memory(tmp_path: Path) -> None:
    large = make_archive(tmp_path / "large", ROWS)
    state_mb = large.stat().st_size / MB
    assert state_mb > 40
    idle_mb = peak_mb(make_archive(tmp_path / "tiny", 1), tmp_path / "idle")
    for buffers_mb in BUFFERS_MB:  # In place, the two equal states share their rows.
        extra_mb = peak_mb(large, tmp_path / "data") - idle_mb
        assert state_mb * 0.8 < extra_mb < state_mb * AS_OBJECTS + buffers_mb


def test_offline_restore_drops_the_rows_of_an_interrupted_online_restore(
    node: StoppedNode, tmp_path: Path
) -> None:
    archive = node.save(tmp_path / "snap")
    node.write(StageRows("earlier", "", []), StageRows("earlier", "jobs", [["web", b"row"]]))
    assert node.view().count("staged-jobs") == 1
    with open_restore(archive, node.local(), RestoreOptions(), probe=lambda _: []) as prepared:
        assert "staged-jobs" not in prepared.stored.view.tables


def test_replay_can_be_compared_with_a_snapshot_without_a_second_state(
    node: StoppedNode, tmp_path: Path
) -> None:
    node.write(AppendMetrics([["cpu", {}, [[T0, 1.0]]]]))
    archive = node.save(tmp_path / "snap")
    state = load_snapshot_for_replay(archive, [KEY])
    assert read_snapshot_fingerprints(archive, [KEY]) == state.fingerprints()
    other = load_snapshot_for_replay(archive, [KEY], state)
    assert other.tables["jobs"].get("web") is state.tables["jobs"].get("web")


def test_archive_shares_the_rows_that_the_target_already_has(
    node: StoppedNode, tmp_path: Path
) -> None:
    archive = node.save(tmp_path / "snap")
    node.write(job("web", 2))
    with open_restore(archive, node.local(), RestoreOptions(), probe=lambda _: []) as prepared:
        restored = prepared.content.view
        stored = prepared.stored.view
        assert restored.get("jobs", "db") is stored.get("jobs", "db")
        assert restored.get("jobs", "web") != stored.get("jobs", "web")
