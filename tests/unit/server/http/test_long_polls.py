"""Only the routes that can wait for a backup treat a request as a long poll."""

from __future__ import annotations

from heroctl_core.client.wire import build_call
from heroctl_core.responses.backup_waits import AWAIT_HEADER
from tests.harness.in_memory.memory_node import ServedNode
from tests.harness.polling import DEADLINE_S


def test_write_ignores_a_request_to_wait(served: ServedNode) -> None:
    body = {"spec": {"replicas": 2}}
    call = build_call("PUT", "/v1/jobs/web", body=body, headers={AWAIT_HEADER: "web 0.25"})
    served.client()._calls.request(call, DEADLINE_S)
    assert served.node.jobs.get("web").spec == {"replicas": 2}
