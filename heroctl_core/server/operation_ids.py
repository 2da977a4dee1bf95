"""OpenAPI operation ids, such as `list_jobs`, which become method names in generated clients.

The ids are public API and must not change.
"""

from __future__ import annotations

from typing import Final

_SINGULAR: Final = {
    "archives": "archive",
    "jobs": "job",
    "locks": "lock",
    "members": "member",
    "nodes": "node",
    "policies": "policy",
    "roles": "role",
    "runs": "run",
    "secrets": "secret",
    "settings": "setting",
    "tasks": "task",
    "tokens": "token",
}
# The ids of routes whose path does not yield a good name.
_EXPLICIT_IDS: Final = {
    "PUT /v1/node-heartbeat/{name}": "send_heartbeat",
    "PUT /v1/task-pause/{name}": "pause_task",
    "PUT /v1/locks/{name}": "take_lock",
    "DELETE /v1/locks/{name}": "break_lock",
    "DELETE /v1/lock-leases/{name}": "release_lock",
    "POST /v1/lock-renewals": "renew_locks",
    "GET /v1/acl/can": "can",
    "GET /v1/acl/who": "who_can",
    "POST /v1/acl/bootstrap": "bootstrap_acl",
    "POST /v1/acl/reset": "reset_acl",
    "POST /v1/metrics": "append_metrics",
    "POST /v1/transaction": "transact",
    "GET /v1/watch": "watch",
    "POST /v1/snapshot": "restore_snapshot",
    "POST /v1/restore": "force_bootstrap",
    "POST /v1/cluster/sync-time": "sync_time",
    "POST /v1/cluster/transfer-leader": "transfer_leader",
    "POST /v1/cluster/yield": "yield_generation",
    "POST /v1/backup/runs": "start_backup",
    "POST /v1/backup/archives": "reconcile_backup_archives",
    "POST /v1/backup/retention/{dest}": "prune_backups",
    "POST /v1/backup/tests": "start_restore_test",
    "POST /v1/backup/flush": "flush_backup",
    "GET /v1/backup/export": "export_backup",
    "POST /v1/backup/doctor": "examine_backups",
    "POST /v1/backup/key-copies": "confirm_backup_key",
    "GET /v1/extensions/{name}": "list_extension_rows",
    "POST /v1/extensions/{name}": "call_extension",
    "GET /v1/openapi.json": "get_openapi",
    "GET /metrics": "get_node_metrics",
}


def derive_operation_id(method: str, template: str, *, is_list: bool) -> str:
    """Return the operation id of a route. `is_list` means that its response has `items`."""
    if special := _EXPLICIT_IDS.get(f"{method} {template}"):
        return special
    parts = template.removeprefix("/v1").removeprefix("/acl").strip("/").split("/")
    has_name = parts[-1].startswith("{")
    words = "-".join(parts[:-1] if has_name else parts).split("-")
    if has_name:
        words[-1] = _SINGULAR.get(words[-1], words[-1])
    if method == "POST":  # The verb comes last in the path, as in job-revert.
        return "_".join([words[-1], *words[:-1]])
    verb = "list" if is_list and not has_name else method.lower()
    return "_".join([verb, *words])
