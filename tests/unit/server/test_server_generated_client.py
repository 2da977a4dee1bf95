"""A client generated from the OpenAPI document sends every request and parses every response."""

from __future__ import annotations

import importlib
import json
from collections.abc import Iterator
from io import BytesIO
from pathlib import Path
from typing import Any, Final

import pytest
from openapi_python_client import Config, generate
from openapi_python_client.config import ConfigFile, MetaType

from heroctl_core.server import openapi
from heroctl_core.server.routes import ROUTES
from heroctl_core.state.extensions import CallStamp, Changes, Extension
from heroctl_core.state.table_view import TableView
from tests.harness.default_tier import PINNED_TIME
from tests.harness.in_memory.memory_node import MemoryReport, ServedNode, serve
from tests.harness.samples.route_requests import BODIES

DOCUMENT: Final[dict[str, Any]] = json.loads(json.dumps(openapi.build_openapi_document(ROUTES)))
OPERATIONS: Final = {
    operation["operationId"]: (method, path, operation)
    for path, methods in DOCUMENT["paths"].items()
    for method, operation in methods.items()
}
STREAMING_OPERATION: Final = "watch"  # It is tested separately.
METHOD_ORDER: Final = ("put", "post", "get", "delete")  # Write before reading and deleting.
EXTRA_ARGUMENTS: Final[dict[str, dict[str, Any]]] = {
    "can": {"token": "x", "action": "read", "resource": "job", "name": "x"},
    "who_can": {"action": "read", "resource": "job", "name": "x"},
    "get_audit_authors": {"revisions": "1"},
    **{name: {"name": "held"} for name in ("put_lock_hold", "renew_lock_hold")},
    **{
        name: {"name": "held", "holder": "web-1"} for name in ("get_lock_hold", "release_lock_hold")
    },
    "release_lock": {"lease": "00" * 16},
}
MORE_BODIES: Final[dict[str, Any]] = {
    "record_backup_findings": {"found": [], "disproved": []},
    "put_ingress": {"host": "x.example.org", "job": "x", "port": 80},
    "append_metrics": {"series": "x", "samples": [[int(PINNED_TIME.timestamp()), 1.5]]},
    "transact": {"operations": [{"action": "put", "kind": "setting", "name": "y", "value": 1}]},
    "check": {"operations": [{"action": "put", "kind": "job", "name": "x", "spec": {}}]},
    "read": {"operations": [{"action": "get", "kind": "job", "name": "x"}]},
    "acknowledge_alerts": {"name": "x"},
    "join_cluster": {"address": "127.0.0.1:1"},
    "yield_generation": {"to": "x", "confirm_cluster": "x"},
    "prune_backups": {"delete": []},
}
# A single in-memory node rejects these: it has no peers and no history, and a token is not the
# local operator.
REFUSED: Final = {
    400: "flush_backup",
    403: "bootstrap_acl reset_acl drill force_bootstrap join_cluster resume_cluster "
    "yield_generation get_shared_config put_shared_config check_config_file",
    404: "record_backup_findings "
    "pause_task revert_job revert_secret revert_setting restore_backup acknowledge_alerts "
    "prune_backups run_task end_task get_backup_run get_task delete_task delete_cluster_member "
    "delete_backup_archive export_backup",
    409: "transfer_leader delete_job poll_job_logs",
    422: "confirm_backup_key advance_key_change",
}


def apply(_rows: TableView, payload: bytes, _stamp: CallStamp) -> Changes:
    return {"x": payload}


def build_minimal_value(schema: dict[str, Any]) -> Any:
    """Return a value that has the required fields of the schema, each as empty as possible."""
    if schema.get("type") == "object":
        return {
            key: build_minimal_value(schema["properties"][key])
            for key in schema.get("required", ())
        }
    return {"string": "", "integer": 0, "boolean": False, "array": []}.get(schema.get("type", ""))


@pytest.fixture
def served(tmp_path: Path) -> Iterator[ServedNode]:
    with serve(tmp_path, extensions=[Extension("x", apply)]) as node:
        yield node


def test_generated_client_calls_every_operation(
    served: ServedNode, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    # The in-memory node restores nothing, so its report lacks the fields of a real one.
    report = build_minimal_value(DOCUMENT["components"]["schemas"]["RestoreSnapshotAnswer"])
    monkeypatch.setattr(MemoryReport, "to_json", lambda _: report)
    source = tmp_path / "openapi.json"
    source.write_text(json.dumps(DOCUMENT))
    options = ConfigFile(
        post_hooks=[],
        content_type_overrides={"application/vnd.heroctl.snapshot": "application/octet-stream"},
    )
    target = tmp_path / "made_client"
    config = Config.from_sources(
        options, MetaType.NONE, source, "utf-8", overwrite=False, output_path=target
    )
    assert [error.detail for error in generate(config=config)] == []  # No operation was skipped.
    monkeypatch.syspath_prepend(str(tmp_path))
    package, models, types = map(
        importlib.import_module, ("made_client", "made_client.models", "made_client.types")
    )
    caller = package.AuthenticatedClient(f"http://{served.address}", served.token())

    def call_operation(name: str, path: str, operation: dict[str, Any]) -> Any:
        arguments = {p["name"]: "x" for p in operation["parameters"] if p.get("required")}
        content = operation.get("requestBody", {}).get("content", {})
        if "application/json" in content:
            body = MORE_BODIES.get(name, BODIES.get(path.replace("{name}", "NAME"), {}))
            schema = content["application/json"]["schema"]
            # For a batch, use the single-document form.
            reference = schema.get("anyOf", [schema])[0].get("$ref")
            title = "" if reference is None else reference.rpartition("/")[2]
            arguments["body"] = getattr(models, title).from_dict(body) if title else body
        elif content:
            arguments["body"] = types.File(BytesIO(b"an archive"))
        module = importlib.import_module(f"made_client.api.default.{name}")
        return module.sync_detailed(client=caller, **arguments | EXTRA_ARGUMENTS.get(name, {}))

    refused: dict[int, set[str]] = {}
    for name, (_, path, operation) in sorted(
        OPERATIONS.items(), key=lambda item: METHOD_ORDER.index(item[1][0])
    ):
        if name != STREAMING_OPERATION:
            response = call_operation(name, path, operation)
            if response.status_code != 200:
                assert isinstance(response.parsed, models.Problem), name
                refused.setdefault(response.status_code.value, set()).add(name)
            else:
                assert response.parsed is not None, name
    assert refused == {status: set(names.split()) for status, names in REFUSED.items()}
