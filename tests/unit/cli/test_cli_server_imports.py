"""A server starts its Raft engine before it loads the code that Raft does not need."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

from heroctl_cli.cluster.local_cluster import find_free_ports

SERVER = """
import os, sys
from heroctl_cli.main import run
from heroctl_core.raft.runtime import Runtime

def list_modules_and_exit(*_):
    print(*sys.modules, flush=True)
    os._exit(0)

Runtime.start = list_modules_and_exit
run(["server", "--bootstrap", "--config", "server.yaml"])
"""
LOADED_LATER = (
    *("asyncio", "croniter", "httptools", "zstandard", "heroctl_core.alerts"),
    *("heroctl_core.client", "heroctl_core.orchestration", "heroctl_core.server"),
)


def test_raft_starts_before_http_alerts_and_schedules_are_loaded(tmp_path: Path) -> None:
    (tmp_path / "server.yaml").write_text(
        f"node: {{name: a, data_dir: {tmp_path / 'data'}}}\n"
        f"raft: {{listen: '127.0.0.1:{find_free_ports(1)[0]}'}}\n"
    )
    command = [sys.executable, "-c", SERVER]
    loaded = set(subprocess.check_output(command, cwd=tmp_path, text=True, timeout=60).split())
    assert "heroctl_core.raft.node" in loaded
    assert loaded.isdisjoint(LOADED_LATER), loaded.intersection(LOADED_LATER)
