"""A server starts Raft, and then responds, before it loads the code that neither step needs."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

from heroctl_core.base.local_ports import find_free_ports

pytestmark = pytest.mark.process

PRELUDE = """
import os, sys

def list_modules_and_exit(*_):
    print(*sys.modules, flush=True)
    os._exit(0)
"""
EXIT_WHEN_RAFT_STARTS = """
from heroctl_core.raft.runtime import Runtime

Runtime.start = list_modules_and_exit
"""
EXIT_AFTER_FIRST_RESPONSE = """
import socket
from heroctl_cli.commands import server

def request_and_exit(_):
    with socket.socket(socket.AF_UNIX) as connection:
        connection.connect("data/heroctl.sock")
        connection.sendall(b"GET /v1/jobs?consistency=stale HTTP/1.1\\r\\nHost: a\\r\\n\\r\\n")
        assert connection.makefile("rb").readline().startswith(b"HTTP/1.1 200")
    list_modules_and_exit()

server.notify_systemd = request_and_exit
"""
EXIT_BEFORE_LISTENING = """
from heroctl_core import ControlPlane

ControlPlane.serve = list_modules_and_exit
"""
RUN_SERVER = """
from heroctl_cli.main import run

run(["server", "--bootstrap", "--config", "server.yaml"])
"""
NOT_NEEDED_TO_RESPOND = (
    *("boto3", "croniter", "html", "zstandard", "heroctl_core.snapshot"),
    *("heroctl_core.recovery.facts", "heroctl_core.recovery.planning.plan"),
    *("email", "heroctl_core.alerts.facts", "heroctl_core.server.metrics"),
    *("heroctl_core.client.wire", "heroctl_core.values.jobs.spec"),
    *("heroctl_core.backup.health.protection", "heroctl_core.base.typed.plain_values"),
)
NOT_NEEDED_BY_RAFT = (
    *NOT_NEEDED_TO_RESPOND,
    *("asyncio", "httptools", "heroctl_core.alerts", "heroctl_core.backup", "heroctl_core.client"),
    *("heroctl_core.orchestration", "heroctl_core.recovery", "heroctl_core.server"),
)


def list_loaded_modules(directory: Path, exit_hook: str, *, has_api: bool = True) -> set[str]:
    """Start a server, and return the modules that it has loaded when `exit_hook` ends it."""
    raft_port, api_port = find_free_ports(2)
    (directory / "server.yaml").write_text(
        f"node: {{name: a, data_dir: {directory / 'data'}}}\n"
        f"raft: {{listen: '127.0.0.1:{raft_port}'}}\n"
        + (f"api: {{listen: '127.0.0.1:{api_port}'}}\n" if has_api else "")
    )
    command = [sys.executable, "-c", PRELUDE + exit_hook + RUN_SERVER]
    return set(subprocess.check_output(command, cwd=directory, text=True, timeout=60).split())


def test_raft_starts_before_http_backups_alerts_and_schedules_are_loaded(tmp_path: Path) -> None:
    loaded = list_loaded_modules(tmp_path, EXIT_WHEN_RAFT_STARTS)
    assert "heroctl_core.raft.consensus.node" in loaded
    assert not loaded.intersection(NOT_NEEDED_BY_RAFT)


def test_server_responds_before_archives_and_restores_are_loaded(tmp_path: Path) -> None:
    loaded = list_loaded_modules(tmp_path, EXIT_AFTER_FIRST_RESPONSE)
    assert "heroctl_core.server.routes" in loaded
    assert not loaded.intersection(NOT_NEEDED_TO_RESPOND)


def test_default_api_address_is_served_before_the_scheduler_is_loaded(tmp_path: Path) -> None:
    """Otherwise the socket would report a ready node whose API still refuses connections."""
    loaded = list_loaded_modules(tmp_path, EXIT_BEFORE_LISTENING, has_api=False)
    assert "heroctl_core.server.routes" in loaded
    assert "heroctl_core.orchestration" not in loaded
