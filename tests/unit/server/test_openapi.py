"""The OpenAPI document matches the behavior of the server."""

from __future__ import annotations

import importlib
import json
import re
from collections.abc import Iterator
from io import BytesIO
from pathlib import Path
from typing import Any, Final

import pytest
from openapi_python_client import Config, generate
from openapi_python_client.config import ConfigFile, MetaType

from heroctl_core import build_path
from heroctl_core.errors import CommandRejected, UsageError
from heroctl_core.server import openapi
from heroctl_core.server.routes import ROUTES
from heroctl_core.state.extensions import CallStamp, Changes, Extension
from heroctl_core.state.table_view import TableView
from tests.harness.default_tier import PINNED_TIME
from tests.harness.in_memory.memory_node import MemoryReport, ServedNode, serve
from tests.harness.raw_http import send_raw
from tests.harness.samples.documents import DOCUMENTS, WEB
from tests.harness.samples.route_requests import BODIES

WRITES = [route for route in ROUTES if "additionalProperties" in route.body]


@pytest.fixture
def document(served: ServedNode) -> dict[str, Any]:
    """Return the OpenAPI document with all schema references inlined."""
    described = served.client().get("/v1/openapi.json").body
    schemas = {
        f"#/components/schemas/{name}": schema
        for name, schema in described["components"]["schemas"].items()
    }

    def inline_references(part: Any) -> Any:
        if isinstance(part, list):
            return [inline_references(item) for item in part]
        if not isinstance(part, dict):
            return part
        return (
            inline_references(schemas[part["$ref"]])
            if part.get("$ref") in schemas
            else {key: inline_references(value) for key, value in part.items()}
        )

    return dict(inline_references(described))


def test_every_body_that_is_not_text_is_binary(document: dict[str, Any]) -> None:
    formats = [
        described["schema"].get("format")
        for methods in document["paths"].values()
        for operation in methods.values()
        for body in (operation["responses"]["200"], operation.get("requestBody", {}))
        for media_type, described in body.get("content", {}).items()
        if not media_type.startswith(("text/", "application/json"))
    ]
    assert formats == ["binary"] * 5


def test_every_route_is_described(document: dict[str, Any]) -> None:
    described = {
        (method.upper(), path): operation
        for path, methods in document["paths"].items()
        for method, operation in methods.items()
    }
    assert set(described) == {(r.method, re.sub(r":\.\+", "", r.path)) for r in ROUTES}
    assert len({operation["operationId"] for operation in described.values()}) == len(ROUTES)
    for key, operation in described.items():
        assert operation["summary"].endswith("."), key
        assert ("requestBody" in operation) == (key[0] in ("PUT", "POST")), key


def test_idempotency_key_is_documented_only_where_it_is_honored(
    served: ServedNode, document: dict[str, Any]
) -> None:
    """For example, `acl reset` creates a new token on every call, regardless of the key."""
    keyed = {
        path
        for path, methods in document["paths"].items()
        for operation in methods.values()
        if "Idempotency-Key" in [item["name"] for item in operation["parameters"]]
    }
    assert keyed >= {"/v1/jobs/{name}", "/v1/job-revert/{name}", "/v1/transaction"}
    assert keyed.isdisjoint({"/v1/acl/reset", "/v1/cluster/members/{name}", "/v1/snapshot"})
    served.node.jobs.put("web", {"a": 1})
    served.node.jobs.put("web", {"a": 2})
    again = [
        served.client().request("POST", "/v1/job-revert/web", body={}, request_id="ab" * 16).body
        for _ in range(2)
    ]
    assert again[0] == again[1] and served.node.jobs.get("web").spec == {"a": 1}


@pytest.mark.parametrize("route", WRITES, ids=lambda route: f"{route.method} {route.path}")
def test_accepted_body_fields_match_the_document(served: ServedNode, route: Any) -> None:
    path = re.sub(r"\{.*\}", "x", route.path)
    body = {"surprise": 1}
    with pytest.raises(CommandRejected, match="unknown field surprise; allowed: ") as caught:
        served.client().request(route.method, path, body=body)
    allowed = set(caught.value.message.rpartition("allowed: ")[2].split(", "))
    assert allowed - {"kind", "meta", "name"} == set(route.body["properties"]) - {
        "kind",
        "meta",
        "name",
    }


def test_unknown_query_parameter_is_rejected(served: ServedNode) -> None:
    """Ignoring a mistyped parameter would silently change the result."""
    with pytest.raises(UsageError, match="'consistancy'; allowed: prefix, limit, after, consis"):
        served.client().get("/v1/jobs", {"consistancy": "stale"})
    with pytest.raises(UsageError, match="allowed: none"):
        served.client().get("/v1/status", {"x": 1})


def test_repeated_query_parameter_is_rejected(served: ServedNode) -> None:
    """Otherwise one value of `without=metrics&without=ext-flags` would be dropped."""
    with pytest.raises(UsageError, match=r"query parameter 'label\.team' is repeated"):
        served.client().get("/v1/jobs?label.team=shop&label.team=care")


def test_etag_is_the_revision_and_supports_conditional_requests(served: ServedNode) -> None:
    token = served.token()
    headers = {"Authorization": f"Bearer {token}"}
    json_headers = {**headers, "Content-Type": "application/json"}
    body = json.dumps(WEB).encode()
    status, response_headers, _ = send_raw(served, "PUT", "/v1/jobs/web", body, **json_headers)
    tag = response_headers["ETag"]
    assert (status, tag) == (200, f'"{served.node.jobs.get("web").revision}"')
    assert send_raw(served, "GET", "/v1/jobs/web", **headers)[1]["ETag"] == tag
    status, _, data = send_raw(served, "GET", "/v1/jobs/web", If_None_Match=tag, **headers)
    assert (status, data) == (304, b"")
    codes = [
        send_raw(served, "PUT", "/v1/jobs/web", body, If_Match=tag, **json_headers)[0]
        for _ in range(2)
    ]
    assert codes == [200, 409]
    served.node.jobs.put_status("web", {"running": 1})
    tag = f'"{served.node.jobs.get("web").revision}"'
    assert send_raw(served, "GET", "/v1/jobs/web", If_None_Match=tag, **headers)[0] == 200


def test_heartbeat_prevents_a_304_response(served: ServedNode) -> None:
    """A heartbeat changes the node's representation but not its revision."""
    headers = {"Authorization": f"Bearer {served.token()}"}
    tag = f'"{served.node.nodes.put("n1", address="10.0.0.1").revision}"'
    assert send_raw(served, "GET", "/v1/nodes/n1", If_None_Match=tag, **headers)[0] == 304
    served.node.nodes.heartbeat("n1")
    assert send_raw(served, "GET", "/v1/nodes/n1", If_None_Match=tag, **headers)[0] == 200


def test_unsupported_if_match_is_rejected(served: ServedNode) -> None:
    """The caller relies on the condition, so it must not be ignored."""
    served.node.jobs.put("web", {})
    with pytest.raises(UsageError, match="If-Match"):
        served.client().request(
            "PUT", build_path("job-status", "web"), body={"status": {}}, expect=1
        )


def test_label_filter_works_as_documented(served: ServedNode, document: dict[str, Any]) -> None:
    """Each property of `label.KEY` is a separate parameter.

    Ignoring `label=node=n1` from a generated client would delete the series of every node.
    """
    client = served.client()
    now_ms = served.node.replicator.status().mode_since_ms
    for node in ("n1", "n2"):
        served.node.metrics.append("cpu", [(now_ms, 1.0)], labels={"node": node})
    with pytest.raises(UsageError, match=r"unknown query parameter 'label'; allowed: label\.KEY"):
        client.request("DELETE", "/v1/metrics/cpu?label=node=n1")
    client.request("DELETE", "/v1/metrics/cpu?label.node=n1")
    assert [item.labels for item in served.node.metrics.list()] == [{"node": "n2"}]
    parameters = document["paths"]["/v1/metrics/{name}"]["delete"]["parameters"]
    (schema,) = [item["schema"] for item in parameters if item["name"] == "label.KEY"]
    assert schema["type"] == "object"
    assert re.search(schema["propertyNames"]["pattern"], "label.node")


@pytest.mark.parametrize(
    ("path", "body"),
    [
        *DOCUMENTS,
        ("/v1/acl/roles/r", {"policies": ["ci"]}),
        ("/v1/acl/tokens/t", {"policies": ["ci"], "roles": []}),
    ],
)
def test_every_response_field_is_described(
    served: ServedNode, document: dict[str, Any], path: str, body: dict[str, Any]
) -> None:
    """A generated client drops undescribed fields, such as the text of a new token."""
    client = served.client()
    route = path.rpartition("/")[0]
    served.node.acl.policies.put("ci", [])
    served.node.jobs.put("web", {})

    def find_undescribed_fields(method: str, template: str, answer: dict[str, Any]) -> set[str]:
        described = document["paths"][template][method]["responses"]["200"]["content"]
        schema = described["application/json"]["schema"]
        if "items" in answer:
            answer = answer["items"][-1]
            schema = schema["properties"]["items"]["items"]
        meta = schema["properties"].get("meta", {"properties": {}})
        return (answer.keys() - schema["properties"]) | (
            answer.get("meta", {}).keys() - meta["properties"]
        )

    assert (
        find_undescribed_fields(
            "put", route + "/{name}", client.request("PUT", path, body=body).body
        )
        == set()
    )
    assert find_undescribed_fields("get", route + "/{name}", client.get(path).body) == set()
    assert find_undescribed_fields("get", route, client.get(route).body) == set()


def test_transaction_operations_describe_their_resource_fields(document: dict[str, Any]) -> None:
    """A generated client needs them to put a job in a transaction."""
    body = document["paths"]["/v1/transaction"]["post"]["requestBody"]["content"]
    operations = body["application/json"]["schema"]["properties"]["operations"]["items"]["anyOf"]
    described = {
        item["title"].removesuffix("Operation"): set(item["properties"]) for item in operations
    }
    assert described["Job"] >= {"action", "name", "expect", "spec", "labels"}
    assert described["Secret"] >= {"value", "metadata"} and "spec" not in described["Secret"]
    assert described["Call"] == {"action", "kind", "payload"}
    assert described["Row"] >= {"name", "row", "version", "expect"}


def test_watch_events_are_described(served: ServedNode, document: dict[str, Any]) -> None:
    """OpenAPI has no schema for streams, so the description lists their names and fields."""
    schema = document["paths"]["/v1/watch"]["get"]["responses"]["200"]["content"]
    described = set(
        re.findall(r"`(\w+)`", schema["text/event-stream"]["schema"].get("description", ""))
    )
    served.node.jobs.put("web", {})
    event = next(served.client().stream_events("/v1/watch", {"prefix": "jobs/", "since": "1.0"}))
    assert described >= {event.name, "delete", "bookmark", "end", *event.body}


DOCUMENT: Final[dict[str, Any]] = json.loads(json.dumps(openapi.build_openapi_document(ROUTES)))
OPERATIONS: Final = {
    operation["operationId"]: (method, path, operation)
    for path, methods in DOCUMENT["paths"].items()
    for method, operation in methods.items()
}
STREAMING_OPERATION: Final = "watch"  # It is tested separately.
METHOD_ORDER: Final = ("put", "post", "get", "delete")  # Write before reading and deleting.
EXTRA_ARGUMENTS: Final[dict[str, dict[str, Any]]] = {
    **{
        f"{verb}_{kind}_prefix": {"prefix": "none/"}
        for verb in ("preview", "delete")
        for kind in ("secret", "setting")
    },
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
def served_with_extension(tmp_path: Path) -> Iterator[ServedNode]:
    with serve(tmp_path, extensions=[Extension("x", apply)]) as node:
        yield node


def test_generated_client_calls_every_operation(
    served_with_extension: ServedNode, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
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
    caller = package.AuthenticatedClient(
        f"http://{served_with_extension.address}", served_with_extension.token()
    )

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
