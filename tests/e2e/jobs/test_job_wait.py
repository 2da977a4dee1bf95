"""The heartbeats that `apply --wait` and `job wait` await, with a real server and agent."""

from __future__ import annotations

import json
import os
from contextlib import ExitStack
from pathlib import Path

from heroctl_cli.local.agents import LocalAgent
from heroctl_core import Client, Rule
from heroctl_core.base.local_ports import find_free_ports
from tests.harness.forked import ForkedCluster, run_command
from tests.harness.polling import wait


def test_heartbeats_write_nothing_and_unreadable_nodes_need_none(tmp_path: Path) -> None:
    spec = {"run_by": "heroctl", "command": ["sleep", "600"], "update": {"min_healthy_s": 0}}
    job_file = tmp_path / "job.json"
    job_file.write_text(json.dumps({"kind": "job", "name": "web", "spec": spec}))

    def waits_without_log_entries() -> bool:
        before = cluster.status(node.name)["last_index"]
        done = run_command("job", "wait", "web", env=env)
        assert done.returncode == 0 and "waiting for a heartbeat from m1" in done.stderr
        return cluster.status(node.name)["last_index"] == before

    with ExitStack() as stack:
        cluster = stack.enter_context(ForkedCluster(tmp_path / "c", size=1))
        cluster.start(bootstrap=True)
        cluster.wait_for_all_voters()
        (node,) = cluster.nodes.values()
        client = stack.enter_context(Client(node.api, token_file=cluster.make_token()))
        (port,) = find_free_ports(1)
        agent = LocalAgent(cluster, "m1", range(port, port + 1))
        agent.enroll(client)
        stack.callback(agent.close)
        agent.start()

        client.acl.policies.put("deploy", [Rule("job", "*", ("read", "write", "list"))])
        token = client.acl.tokens.put("deploy", ["deploy"]).text or ""
        env = os.environ | {"HEROCTL_ADDR": node.api}
        done = run_command("apply", "-f", job_file, "--wait", env=env | {"HEROCTL_TOKEN": token})
        assert done.returncode == 0 and "heartbeat" not in done.stderr, done.stderr

        env["HEROCTL_TOKEN_FILE"] = str(cluster.token_file)
        wait(waits_without_log_entries)  # A new cluster's first tasks may still write.
