"""Bodies and queries with which a request reaches the permission check of its route."""

from __future__ import annotations

from typing import Any

from heroctl_core.services.access_control.authorization import Rule
from tests.harness.samples.documents import WEB

EVERYTHING = Rule("*", "*", ("*",))
# These bodies are valid, so that a call can fail only on permissions.
BODIES: dict[str, Any] = {
    "/v1/jobs/NAME": WEB,
    "/v1/node-status/NAME": {"status": {}},
    "/v1/job-status/NAME": {"status": {}},
    "/v1/node-heartbeat/NAME": {"ttl_s": 30},
    "/v1/job-logs/NAME": {"machine": "x", "id": "00" * 16},
    "/v1/node-logs/NAME": {"job": "x", "id": "00" * 16, "offset": 0, "data": ""},
    "/v1/secrets/NAME": {"value": "x"},
    "/v1/secret-value/NAME": {"value": "x"},
    "/v1/settings/NAME": {"value": None},
    "/v1/ingress/NAME": {"host": "x.example.org", "job": "web", "port": 80},
    "/v1/nodes/NAME": {"address": "10.0.0.1"},
    "/v1/acl/policies/NAME": {"rules": []},
    "/v1/acl/roles/NAME": {"policies": []},
    "/v1/acl/tokens/NAME": {"policies": []},
    "/v1/backup/retention/NAME": {"delete": []},
    "/v1/locks/NAME": {"lease": "00" * 16, "holder": "web-1", "ttl_s": 15},
    "/v1/lock-renewals": {"leases": {"00" * 16: "x"}},
    "/v1/lock-holds/NAME": {"holder": "web-1", "ttl_s": 15},
    "/v1/lock-hold-renewals/NAME": {"holder": "web-1"},
    "/v1/lock-turns": {"session": "00" * 8, "lock": "x"},
    "/v1/lock-withdrawals": {"waiters": {"00" * 16: "x"}},
    "/v1/task-pause/NAME": {"paused": True},
    "/v1/task-claim/NAME": {
        "cron": "0 3 * * *",
        "zone": "UTC",
        "on_lost": "leave",
        "runner": "x",
        "fence": 1,
    },
    "/v1/task-end/NAME": {"due_ms": 1, "attempt": 1, "fence": 1, "state": "done"},
    "/v1/extensions/NAME": {"payload": ""},
    "/v1/metrics": {"series": "x", "samples": []},
    "/v1/backup/findings/NAME": {"found": [], "disproved": []},
    "/v1/cluster/key/finish": {"key_ids": ["x"]},
    "/v1/backup/key-copies": {"key_id": "x"},
    "/v1/alerts/acknowledge": {"name": "x"},
    "/v1/values": {"secrets": ["x"]},
    "/v1/batch": {"writes": []},
    "/v1/transaction": {"operations": [{"action": "delete", "kind": "job", "name": "x"}]},
}
QUERIES = {"/v1/acl/can": "?token=x&action=read&resource=job&name=x"}
QUERIES["/v1/acl/who"] = "?action=read&resource=job&name=x"
QUERIES["/v1/lock-leases/NAME"] = f"?lease={'00' * 16}"
QUERIES["/v1/secret-prefix"] = QUERIES["/v1/setting-prefix"] = "?prefix=x"
