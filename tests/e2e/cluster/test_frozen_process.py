"""A frozen process, whose connections stay open but which never responds."""

from __future__ import annotations

import signal
from pathlib import Path
from typing import Any

import pytest

from heroctl_cli.local.cluster import LocalCluster
from heroctl_core import Client
from heroctl_core.client.dialing import NodeAddress
from tests.harness.forked import ForkedCluster


@pytest.mark.parametrize("role", ["follower", "leader"])
def test_frozen_node_is_reported_as_disconnected_everywhere(tmp_path: Path, role: str) -> None:
    with ForkedCluster(tmp_path / "cluster") as cluster:
        cluster.start()
        cluster.wait_for_all_voters()
        leader = cluster.wait_leader()
        frozen = leader if role == "leader" else next(n for n in cluster.nodes if n != leader)
        others = [name for name in cluster.nodes if name != frozen]
        process = cluster.nodes[frozen].process
        assert process is not None
        addresses = [node.api for node in cluster.nodes.values()]
        cp = Client(addresses, token_file=cluster.make_token())
        cp._calls.nodes.prefer(NodeAddress(cluster.nodes[frozen].api))
        watch = cp.watch("jobs/")
        process.send_signal(signal.SIGSTOP)
        try:
            # A client continues without errors.
            written = cp.jobs.put("web", {"n": 1})
            assert cp.jobs.get("web").revision == written.revision
            with cp.lock("deploy", wait_s=0) as lock:
                cp.transaction([cp.jobs.put_command("web", {"n": 2})], under=lock)
            for name in others:
                cluster.wait(
                    lambda name=name: _reports_disconnected(cluster, name, frozen),
                    f"{name} misses it",
                )  # type: ignore[misc]
        finally:
            process.send_signal(signal.SIGCONT)
        assert [change.value.spec for _, change in zip(range(2), watch, strict=False)] == [
            {"n": 1},
            {"n": 2},
        ]
        cp.close()
        cluster.wait_for_all_voters()


def _reports_disconnected(cluster: LocalCluster, name: str, frozen: str) -> bool:
    """Check that status and member list both show only `frozen` as disconnected."""
    with cluster.nodes[name].client() as client:
        status = client.get("/v1/status").body
        members = client.get("/v1/cluster/members").body["items"]
    return (
        status["mode"] == "DEGRADED"
        and _list_disconnected(status["members"]) == [frozen]
        and _list_disconnected(members) == [frozen]
    )


def _list_disconnected(members: list[dict[str, Any]]) -> list[str]:
    return [member["name"] for member in members if not member["is_connected"]]
