"""Requests with a valid token to a node that is still catching up."""

from __future__ import annotations

import http.client
import json
from pathlib import Path

import pytest

from heroctl_core.base.local_ports import find_free_ports
from heroctl_core.raft.consensus import core_callbacks
from heroctl_core.server.http.api_server import ApiServer
from tests.harness.polling import wait
from tests.harness.sites.three_nodes import ThreeNodes, put

WRITES = 200


def send_request(address: str, method: str, path: str, token: str) -> tuple[int, str]:
    """Send one request, and return its status and error detail."""
    connection = http.client.HTTPConnection(address, timeout=30)
    output = {"Authorization": f"Bearer {token}", "Content-Type": "application/json"}
    connection.request(method, path, b'{"spec": {}}' if method == "PUT" else None, output)
    response = connection.getresponse()
    body = json.loads(response.read())
    connection.close()
    return response.status, str(body.get("detail"))


def test_starting_node_never_denies_valid_token(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The token, policy and job were written while the node was down."""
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
        monkeypatch.setattr(core_callbacks, "APPLY_SLICE_S", -1.0)  # Apply one entry per iteration.
        three.start(away)
        address = f"127.0.0.1:{find_free_ports(1)[0]}"
        found = set()
        with ApiServer(three.nodes[away], listen=address):
            for method, path in (("GET", "/v1/jobs/job-199"), ("PUT", "/v1/jobs/new")):

                def has_responded(method: str = method, path: str = path) -> bool:
                    found.add(response := send_request(address, method, path, token))
                    return response[0] == 200

                wait(has_responded)
        assert {status for status, _ in found} <= {200, 503}, found
    finally:
        three.close()
