"""Copy a node's state, so that a test can make the node lag behind its cluster."""

from __future__ import annotations

import json

from heroctl_core.state.machine import StateMachine
from tests.harness.in_memory.memory_node import ServedNode
from tests.harness.raw_http import send_raw

READ = {"resource": "job", "name": "web", "actions": ["read"]}
WEB = {"spec": {"image": "web:1"}}


def send_write(served: ServedNode, method: str, path: str, body: object, token: str) -> int:
    """Send one write and return its HTTP status."""
    headers = {"Authorization": f"Bearer {token}", "Content_Type": "application/json"}
    return send_raw(served, method, path, json.dumps(body).encode(), **headers)[0]


def copy_state(served: ServedNode) -> StateMachine:
    """Return a state machine with a copy of the node's current rows."""
    now = served.node.replicator.machine
    copy = StateMachine()
    view = now.view()
    copy.load(view.rows(), revision=view.revision, epoch=view.epoch, time_ms=view.time_ms)
    return copy
