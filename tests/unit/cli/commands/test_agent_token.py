"""`heroctl agent token`."""

from __future__ import annotations

from typing import Any

from tests.harness.in_memory.memory_node import ServedNode


def test_existing_token_is_replaced_only_on_request(cli: Any, served: ServedNode) -> None:
    first = cli("agent", "token", "n1", "--address", "10.0.0.1").out.strip()
    assert served.node.nodes.get("n1").address == "10.0.0.1"
    refused = cli("agent", "token", "n1")
    assert (refused.code, "--replace" in refused.err) == (14, True)
    assert served.node.acl.authenticate(first).may("run", "node", "n1")
    second = cli("agent", "token", "n1", "--replace").out.strip()
    assert second != first
    assert served.node.acl.authenticate(second).name == "heroctl-agent-n1"
