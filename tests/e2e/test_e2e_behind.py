"""A node that has just started and is still behind, asked by somebody with a good token."""

from __future__ import annotations

import http.client
import json
from pathlib import Path

import pytest
from cluster_fixture import ThreeNodes, put

from heroctl_cli.cluster.local_cluster import find_free_ports
from heroctl_core.raft import core_callbacks
from heroctl_core.server.http.api_server import ApiServer
from tests.harness.polling import wait

WRITES = 200


def ask(address: str, method: str, path: str, token: str) -> tuple[int, str]:
    """The status of one try, and why."""
    connection = http.client.HTTPConnection(address, timeout=30)
    told = {"Authorization": f"Bearer {token}", "Content-Type": "application/json"}
    connection.request(method, path, b'{"spec": {}}' if method == "PUT" else None, told)
    answer = connection.getresponse()
    body = json.loads(answer.read())
    connection.close()
    return answer.status, str(body.get("detail"))


def test_a_good_token_is_never_denied_by_a_node_that_starts(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Token, policy and job were written while it was away. From its first answer on it says yes or
    try again, and finds what is there."""
    three = ThreeNodes(tmp_path)
    try:
        three.start()
        three.wait_ready()
        away = three.followers()[0]
        three.stop(away)
        leader = three.nodes[three.leader()]
        for i in range(WRITES):
            put(leader, f"job-{i}")
        leader.acl.put_policy("ci", [{"resource": "job", "name": "*", "actions": ["read"]}])
        token = str(leader.acl.put_token("bot", ["ci"]).text)
        leader.acl.put_policy(
            "ci", [{"resource": "job", "name": "*", "actions": ["read", "write"]}]
        )
        monkeypatch.setattr(core_callbacks, "APPLY_SLICE_S", -1.0)  # one entry a turn
        three.start(away)
        address = f"127.0.0.1:{find_free_ports(1)[0]}"
        found = set()
        with ApiServer(three.nodes[away], listen=address):
            for method, path in (("GET", "/v1/jobs/job-199"), ("PUT", "/v1/jobs/new")):

                def answered(method: str = method, path: str = path) -> bool:
                    found.add(answer := ask(address, method, path, token))
                    return answer[0] == 200

                wait(answered)
        assert {status for status, _ in found} <= {200, 503}, found
    finally:
        three.close()
