"""Recovery of a server that was once started with its clock a year ahead."""

from __future__ import annotations

import os
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from heroctl_cli.local.cluster import LocalCluster
from heroctl_core.base.clock import rfc3339
from tests.harness.injectors.skewed_clock import SkewedClocks

pytestmark = pytest.mark.system

NAME = "node-1"
YEAR_S = 365 * 86_400.0


class Server:
    """A server with an adjustable clock and a backup every minute."""

    def __init__(self, folder: Path) -> None:
        far = folder / "far"
        far.mkdir()
        self.clocks = SkewedClocks(folder / "clocks", [NAME])
        storage = {"type": "local", "name": "far", "path": str(far)}
        backup = {"enabled": True, "schedule": "* * * * *", "storage": storage}
        self.cluster = LocalCluster(folder / "cluster", size=1, blocks={"backup": backup})
        self.node = self.cluster.nodes[NAME]
        self.node.env.update(self.clocks.env(NAME))

    def restart(self, ahead_s: float, *, bootstrap: bool = False) -> None:
        self.cluster.stop()
        self.clocks.set(NAME, ahead_s)
        self.cluster.start(bootstrap=bootstrap)
        self.cluster.wait_ready()

    def get(self, path: str) -> Any:
        with self.node.client() as client:
            return client.get(path).body

    def put(self, name: str) -> str:
        """Write a job, and return its creation time in the state."""
        with self.node.client() as client:
            client.request("PUT", f"/v1/jobs/{name}", body={"spec": {}})
        return str(self.get(f"/v1/jobs/{name}")["meta"]["created_at"])

    def alerts(self) -> set[str]:
        return {alert["name"] for alert in self.get("/v1/status")["alerts"]}

    def backed_up_at(self, from_ms: int) -> str | None:
        """Return the scheduled time of a successful backup since `from_ms`."""
        runs = self.get("/v1/backup/runs")["items"]
        since = [run["scheduled_at"] for run in runs if run["state"] == "done"]
        return since[0] if since and rfc3339(from_ms) <= since[0] < _now(300) else None

    def heroctl(self, *words: str) -> subprocess.CompletedProcess[str]:
        command = [sys.executable, "-m", "heroctl_cli", *words]
        env = os.environ | {"HEROCTL_CONFIG": str(self.node.config_file)}
        return subprocess.run(command, capture_output=True, text=True, env=env, check=True)


@pytest.fixture
def server(tmp_path: Path) -> Iterator[Server]:
    made = Server(tmp_path)
    with made.cluster:
        yield made


def _now(ahead_s: float = 0.0) -> str:
    return rfc3339(int((time.time() + ahead_s) * 1000))


def test_state_time_a_year_ahead_is_fixed_by_restore(server: Server, tmp_path: Path) -> None:
    """Backups follow the corrected clock immediately. Rows are dated ahead until a restore."""
    server.restart(YEAR_S, bootstrap=True)
    assert server.put("web") > _now(YEAR_S / 2)
    right_ms = int(time.time()) // 60 * 60_000
    server.restart(0.0)
    server.cluster.wait(lambda: server.backed_up_at(right_ms), "a backup is made by the right time")
    assert server.get("/v1/backup/status")["next_run"] < _now(120)
    assert server.put("new") > _now(YEAR_S / 2)
    server.cluster.wait(lambda: "time_ahead" in server.alerts(), "an alert says it")
    archive = tmp_path / "now.tar.gz"
    server.heroctl("snapshot", "save", str(archive))
    server.cluster.stop()
    output = server.heroctl(
        "snapshot", "restore", str(archive), "--yes", "--confirm-cluster", server.cluster.name
    )
    assert "the state's time was 36" in output.stderr
    server.restart(0.0)
    assert server.put("last") < _now(60)
    assert server.get("/v1/jobs/web")["meta"]["created_at"] < _now(60)
    assert abs(server.get("/v1/status")["state_ahead_s"]) < 60
    server.cluster.wait(lambda: server.backed_up_at(right_ms), "backups go on")
