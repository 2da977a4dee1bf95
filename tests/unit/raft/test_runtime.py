"""What the engine keeps when it reopens its generation."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path

import pytest

from heroctl_core.base.clock import SystemClock
from heroctl_core.raft.datadir.directory import DataDirectory
from heroctl_core.raft.network.credentials import PeerCredentials
from heroctl_core.raft.runtime import RaftSettings, Runtime
from tests.harness.polling import DEADLINE_S, wait


@pytest.mark.process
def test_journal_of_continuous_backup_is_continued_only_if_there_was_one(tmp_path: Path) -> None:
    directory = DataDirectory.open(tmp_path / "data", node_name="node-1", cluster_name="test")
    settings = RaftSettings("node-1", "test", "key", expect=1)
    runtime = Runtime(directory, settings, SystemClock(), PeerCredentials(b"key"))
    runtime.start()
    with closing(runtime):
        wait(lambda: runtime.status().role == "leader")
        runtime.call(runtime.reopen).result(DEADLINE_S)
        assert runtime.machine.journal is None
        journal = runtime.call(runtime.machine.ensure_journal).result(DEADLINE_S)
        journal.find_uploaded = lambda: 7
        runtime.call(runtime.reopen).result(DEADLINE_S)
        assert runtime.machine.journal.find_uploaded() == 7
