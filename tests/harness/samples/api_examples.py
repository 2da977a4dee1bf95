"""Objects to seed a node with, and a valid request body for every route that takes one."""

from __future__ import annotations

import time
from collections.abc import Iterator
from typing import Any, Final

from heroctl_core import Client
from heroctl_core.errors import CommandRejected
from heroctl_core.server.route import Route
from heroctl_core.services.backup_records.backup_records import to_json
from heroctl_core.services.backup_records.damage import DamageFinding

NAME: Final = "web"  # of the seeded object of every kind
HELD_LOCK: Final = "primary"  # The holder "h" has it through `locks.hold`.
LEASE: Final = "0a" * 16
_TASK_LEASE: Final = "0b" * 16
_PLAN: Final = {"cron": "0 3 * * *", "zone": "UTC", "late_s": 60, "on_lost": "leave", "runner": "r"}
_LABELS: Final = {"team": "shop"}
_RULE: Final = {"resource": "job", "name": "*", "actions": ["read"], "effect": "allow"}
_JOB: Final = {"spec": {"image": "web:1"}, "labels": _LABELS}
_FINDING: Final = to_json(
    DamageFinding("segment", "segment", 1, 1, 2, 0, "verification", lost_until=3, lost_ms=(1, 2))
)

JsonPath = tuple[str | int, ...]


def example_body(route: Route, fence: int = 1) -> Any:
    """Return a valid body that uses the fields of the route, or {} if it declares none."""
    return _build_example_bodies(fence)[route.template.partition("/{")[0]] if route.body else {}


def _build_example_bodies(fence: int) -> dict[str, Any]:
    now_ms = int(time.time() * 1000)
    job = {"action": "put", "kind": "job", "name": NAME, **_JOB}
    write = {"method": "PUT", "path": "/v1/jobs/batched"}
    waiter = {"waiter": "0c" * 16, "lock": NAME, "holder": "other", "waited_ms": 5}
    steps = {"start": now_ms - 2000, "step_s": 0.5, "values": [1, 2.5]}
    samples = {"series": NAME, "labels": _LABELS, "samples": [[now_ms, 1.5]]}
    return {
        "/v1/jobs": {"kind": "job", "name": NAME, **_JOB},
        "/v1/node-status": {"status": {"jobs": {}}},
        "/v1/job-status": {"status": {"running": 1}},
        "/v1/secrets": {"value": "hunter2", "metadata": _LABELS},
        "/v1/secret-value": {"value": "hunter2"},
        "/v1/settings": {"value": {"limit": 5}},
        **{f"/v1/{kind}-revert": {"version": 1} for kind in ("job", "secret", "setting")},
        "/v1/acl/policies": {"rules": [_RULE]},
        "/v1/acl/roles": {"policies": ["base"]},
        "/v1/acl/tokens": {"policies": ["base"], "roles": [], "expires": "24h"},
        "/v1/token-replace": {"policies": ["base"], "roles": [], "expires": "24h"},
        "/v1/ingress": {"host": "a.example", "path": "/", "job": "base", "port": 80, "tls": True},
        "/v1/nodes": {"address": "10.0.0.1", "labels": _LABELS, "resources": {"cpu": 2}},
        "/v1/node-heartbeat": {"ttl_s": 600},
        "/v1/job-logs": {"machine": NAME, "id": LEASE, "close": True},
        "/v1/node-logs": {"job": NAME, "id": LEASE, "offset": 0, "data": "YQ=="},
        "/v1/metrics": [samples, {"series": NAME, **steps}],
        "/v1/transaction": {"operations": [{**job, "name": "other", "expect": 0}]},
        "/v1/check": {"operations": [job, {"action": "put", "kind": "metrics", **samples}]},
        "/v1/values": {"secrets": [NAME], "setting_prefixes": ["shop/"]},
        "/v1/batch": {"writes": [{**write, "key": "a key", "expect": 0, "body": _JOB}]},
        "/v1/read": {"operations": [{"action": "get", "kind": "job", "name": NAME}]},
        "/v1/cluster/transfer-leader": {"to": "node-1"},
        "/v1/cluster/join": {"address": "127.0.0.1:1"},
        "/v1/cluster/resume": {"others_destroyed": False},
        "/v1/cluster/yield": {"to": "node-2", "confirm_cluster": "other"},
        "/v1/cluster/config": {"backup": {"retention_days": 7}, "alerts": []},
        "/v1/alerts/acknowledge": {"name": "task_failed", "subject": NAME},
        "/v1/locks": {"lease": LEASE, "holder": "holder", "ttl_s": 120, "note": "a note"},
        "/v1/lock-renewals": {"leases": {LEASE: NAME}, "waiting": [waiter]},
        "/v1/lock-holds": {"holder": "holder", "ttl_s": 60.5, "note": "a note"},
        "/v1/lock-hold-renewals": {"holder": "holder"},
        "/v1/lock-turns": {"session": "0" * 16, "lock": NAME},
        "/v1/lock-withdrawals": {"waiters": {LEASE: NAME}},
        "/v1/backup/runs": {"accept_older": False},
        "/v1/backup/retention": {"delete": ["archive"], "changes": "base", "versions": False},
        "/v1/backup/findings": {"found": [_FINDING], "disproved": [_FINDING]},
        "/v1/cluster/key/finish": {"key_ids": ["0" * 16], "cut_off_clients": False},
        "/v1/backup/key-copies": {"key_id": "0" * 16},
        "/v1/task-pause": {"paused": True},
        "/v1/task-claim": {**_PLAN, "fence": fence},
        "/v1/task-end": {
            "due_ms": now_ms,
            "attempt": 1,
            "fence": fence,
            "state": "failed",
            "error": "an error",
        },
        "/v1/extensions": {"payload": "YQ=="},
    }


def seed(client: Client, *, only: str = "") -> None:
    """Create an object called NAME of every kind, or of the kinds whose path contains `only`.

    Routes, roles and tokens refer to objects called "base", so those called NAME can be deleted.
    """
    bodies = _build_example_bodies(1)
    if not only:
        client.request("PUT", "/v1/jobs/base", body=_JOB)
        client.request("PUT", "/v1/acl/policies/base", body={"rules": [_RULE]})
    older = {"jobs": {"spec": {}}, "secrets": {"value": "old"}, "settings": {"value": "old"}}
    for kind, body in older.items():  # so that there is a version to revert to
        if only in kind:
            client.request("PUT", f"/v1/{kind}/{NAME}", body=body)
    for kind in (*older, "acl/policies", "acl/roles", "acl/tokens", "ingress", "nodes"):
        if only in kind:
            client.request("PUT", f"/v1/{kind}/{NAME}", body=bodies[f"/v1/{kind}"])
    if only in "metrics":
        client.request("POST", "/v1/metrics", body=bodies["/v1/metrics"])
    if only in "locks":
        _acquire_lock(client, NAME, LEASE)
        client.locks.hold(HELD_LOCK, holder="h", ttl_s=120)
    if only in "tasks":
        fence = _acquire_lock(client, f"task/{NAME}", _TASK_LEASE)
        client.request("POST", f"/v1/task-claim/{NAME}", body={**_PLAN, "fence": fence})
        client.request("DELETE", f"/v1/locks/task/{NAME}?now=1")  # A held task cannot be deleted.


def _acquire_lock(client: Client, name: str, lease: str) -> int:
    """Acquire the lock unless it is held, and return its fencing token."""
    try:
        client.request(
            "PUT", f"/v1/locks/{name}", body={"lease": lease, "holder": "h", "ttl_s": 120}
        )
    except CommandRejected as error:
        if error.reason != "conflict":
            raise
    return int(client.get(f"/v1/locks/{name}").body["meta"]["revision"])


def walk(value: Any, path: JsonPath = ()) -> Iterator[tuple[JsonPath, Any]]:
    """Yield the value and every value inside it, each with its path."""
    yield path, value
    if isinstance(value, dict | list):
        for key, item in value.items() if isinstance(value, dict) else enumerate(value):
            yield from walk(item, (*path, key))


def replace_at(value: Any, path: JsonPath, replacement: Any) -> Any:
    """Return a copy of the value with `replacement` at `path`."""
    if not path:
        return replacement
    copy = value.copy()
    copy[path[0]] = replace_at(value[path[0]], path[1:], replacement)
    return copy
