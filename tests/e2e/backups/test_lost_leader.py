"""The leader is lost after saving a backup but before uploading it."""

from __future__ import annotations

import json
import os
import re
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from tests.harness.forked import ForkedCluster
from tests.harness.injectors.s3_faults import Fault, s3_faults
from tests.harness.servers.s3_server import make_storage_settings, s3_server

pytestmark = pytest.mark.long


def test_next_leader_repeats_backup_for_waiting_command(tmp_path: Path) -> None:
    with s3_server(tmp_path) as server, s3_faults(server) as proxy:
        storage = {"type": "s3", "name": "near", **make_storage_settings(proxy.server)}
        backup = {"enabled": True, "schedule": "0 0 29 2 *", "storage": storage}
        with ForkedCluster(tmp_path / "nodes", blocks={"backup": backup}) as cluster:
            cluster.start()
            cluster.wait_for_all_voters()

            def runs(name: str) -> list[dict[str, Any]]:
                with cluster.nodes[name].client() as client:
                    return list(client.get("/v1/backup/runs").body["items"])

            def is_first_backup_stored() -> bool:
                states = [run["copies"].get("near", {}).get("state") for run in runs("node-1")]
                return states == ["ok"]

            cluster.wait(is_first_backup_stored, "the first backup is stored")
            leader = cluster.wait_leader()
            other = next(name for name in cluster.nodes if name != leader)
            proxy.requests.clear()
            proxy.plan_fault("PUT", Fault(pause_s=10))
            command = [sys.executable, "-m", "heroctl_cli", "backup", "run", "-o", "json"]
            env = os.environ | {"HEROCTL_ADDR": f"unix:{cluster.nodes[other].socket}"}
            with subprocess.Popen(command, stdout=subprocess.PIPE, text=True, env=env) as asking:
                hangs = re.compile("PUT")
                cluster.wait(lambda: any(map(hangs.search, proxy.requests)), "the upload hangs")
                cluster.wait(lambda: runs(other)[0]["state"] == "done", "it is saved")
                cluster.kill(leader)
                output, _ = asking.communicate(timeout=500)
            assert asking.returncode == 0
            done = json.loads(output)
            assert done["node"] != leader and done["copies"]["near"]["state"] == "ok"
            assert [run["state"] for run in runs(other)] == ["done", "abandoned", "done"]
