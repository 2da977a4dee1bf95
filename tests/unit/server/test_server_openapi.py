"""The API's description against the code that it describes."""

from __future__ import annotations

import json
import re
from typing import Any

import pytest
from test_server_api import DOCUMENTS, WEB, raw

from heroctl_core.client.http_client import build_path
from heroctl_core.errors import CommandRejected, UsageError
from heroctl_core.server.routes import ROUTES
from tests.harness.memory_node import ServedNode

WRITES = [route for route in ROUTES if "additionalProperties" in route.body]


@pytest.fixture
def document(served: ServedNode) -> dict[str, Any]:
    """As anybody gets it, without a token, but with each schema in its place."""
    told = served.client().get("/v1/openapi.json").body
    schemas = {
        f"#/components/schemas/{name}": of for name, of in told["components"]["schemas"].items()
    }

    def whole(part: Any) -> Any:
        if isinstance(part, list):
            return [whole(each) for each in part]
        if not isinstance(part, dict):
            return part
        return (
            whole(schemas[part["$ref"]])
            if part.get("$ref") in schemas
            else {key: whole(value) for key, value in part.items()}
        )

    return dict(whole(told))


def test_every_route_is_described(document: dict[str, Any]) -> None:
    """Its path and method, what it does, and what it takes."""
    told = {
        (method.upper(), path): operation
        for path, methods in document["paths"].items()
        for method, operation in methods.items()
    }
    assert set(told) == {(r.method, re.sub(r":\.\+", "", r.path)) for r in ROUTES}
    assert len({operation["operationId"] for operation in told.values()}) == len(ROUTES)
    for key, operation in told.items():
        assert operation["summary"].endswith("."), key
        assert ("requestBody" in operation) == (key[0] in ("PUT", "POST")), key


def test_a_key_is_promised_where_a_repeated_write_is_done_once(
    served: ServedNode, document: dict[str, Any]
) -> None:
    """`acl reset` makes another token each time, whatever the key; so its caller must not read that
    it may be repeated."""
    keyed = {
        path
        for path, methods in document["paths"].items()
        for operation in methods.values()
        if "Idempotency-Key" in [each["name"] for each in operation["parameters"]]
    }
    assert keyed >= {"/v1/jobs/{name}", "/v1/job-revert/{name}", "/v1/transaction"}
    assert keyed.isdisjoint({"/v1/acl/reset", "/v1/cluster/members/{name}", "/v1/snapshot"})
    served.node.jobs.put("web", {"a": 1})
    served.node.jobs.put("web", {"a": 2})
    again = [
        served.client().write("POST", "/v1/job-revert/web", {}, request_id="ab" * 16).body
        for _ in range(2)
    ]
    assert again[0] == again[1] and served.node.jobs.get("web").spec == {"a": 1}


@pytest.mark.parametrize("route", WRITES, ids=lambda route: f"{route.method} {route.path}")
def test_a_body_has_the_fields_that_are_described(served: ServedNode, route: Any) -> None:
    """What refuses an unknown field tells the known ones: they are those of the document."""
    path = re.sub(r"\{.*\}", "x", route.path)
    body = {"surprise": 1}
    with pytest.raises(CommandRejected, match="unknown field surprise; allowed: ") as caught:
        served.client().write(route.method, path, body)
    allowed = set(caught.value.message.rpartition("allowed: ")[2].split(", "))
    assert allowed - {"kind", "meta", "name"} == set(route.body["properties"]) - {
        "kind",
        "meta",
        "name",
    }


def test_an_unknown_parameter_is_refused(served: ServedNode) -> None:
    """A mistyped one would be dropped, and the answer be another than was asked for."""
    with pytest.raises(UsageError, match="'consistancy'; allowed: prefix, limit, after, consis"):
        served.client().get("/v1/jobs", {"consistancy": "stale"})
    with pytest.raises(UsageError, match="allowed: none"):
        served.client().get("/v1/status", {"x": 1})


def test_a_parameter_that_comes_twice_is_refused(served: ServedNode) -> None:
    """The second was dropped, also that of without=metrics&without=ext-flags for a restore."""
    with pytest.raises(UsageError, match=r"query parameter 'label\.team' is repeated"):
        served.client().get("/v1/jobs?label.team=shop&label.team=care")


def test_a_tag_is_the_revision(served: ServedNode) -> None:
    """An answer's ETag goes into If-Match; one that the caller has is not sent again."""
    token = served.token()
    headers = {"Authorization": f"Bearer {token}"}
    json_headers = {**headers, "Content-Type": "application/json"}
    body = json.dumps(WEB).encode()
    status, told, _ = raw(served, "PUT", "/v1/jobs/web", body, **json_headers)
    tag = told["ETag"]
    assert (status, tag) == (200, f'"{served.node.jobs.get("web").revision}"')
    assert raw(served, "GET", "/v1/jobs/web", **headers)[1]["ETag"] == tag
    status, _, data = raw(served, "GET", "/v1/jobs/web", If_None_Match=tag, **headers)
    assert (status, data) == (304, b"")
    codes = [
        raw(served, "PUT", "/v1/jobs/web", body, If_Match=tag, **json_headers)[0] for _ in range(2)
    ]
    assert codes == [200, 409]
    served.node.jobs.put_status("web", {"running": 1})
    tag = f'"{served.node.jobs.get("web").revision}"'
    assert raw(served, "GET", "/v1/jobs/web", If_None_Match=tag, **headers)[0] == 200


def test_a_node_that_was_heard_is_sent_whole(served: ServedNode) -> None:
    """Heartbeats change what is told of it, and not its revision."""
    headers = {"Authorization": f"Bearer {served.token()}"}
    tag = f'"{served.node.nodes.put("n1", address="10.0.0.1").revision}"'
    assert raw(served, "GET", "/v1/nodes/n1", If_None_Match=tag, **headers)[0] == 304
    served.node.nodes.heartbeat("n1")
    assert raw(served, "GET", "/v1/nodes/n1", If_None_Match=tag, **headers)[0] == 200


def test_a_condition_without_meaning_is_refused(served: ServedNode) -> None:
    """It must not be dropped: the caller relies on it."""
    served.node.jobs.put("web", {})
    with pytest.raises(UsageError, match="If-Match"):
        served.client().write("PUT", build_path("job-status", "web"), {"status": {}}, expect=1)


def test_labels_narrow_as_they_are_described(served: ServedNode, document: dict[str, Any]) -> None:
    """Each property of `label.KEY` is a parameter of its own. `label=node=n1`, which a client sent
    that was made from the document, was dropped: it deleted the series of every node."""
    client, now_ms = served.client(), served.node.replicator.status().mode_since_ms
    for node in ("n1", "n2"):
        served.node.metrics.append("cpu", [(now_ms, 1.0)], labels={"node": node})
    with pytest.raises(UsageError, match=r"unknown query parameter 'label'; allowed: label\.KEY"):
        client.write("DELETE", "/v1/metrics/cpu?label=node=n1")
    client.write("DELETE", "/v1/metrics/cpu?label.node=n1")
    assert [each.labels for each in served.node.metrics.list()] == [{"node": "n2"}]
    parameters = document["paths"]["/v1/metrics/{name}"]["delete"]["parameters"]
    (schema,) = [each["schema"] for each in parameters if each["name"] == "label.KEY"]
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
def test_what_comes_back_is_described(
    served: ServedNode, document: dict[str, Any], path: str, body: dict[str, Any]
) -> None:
    """A client that was made from the document drops what is not in it: it read a job without its
    spec, and made a token whose text nobody ever saw."""
    client, route = served.client(), path.rpartition("/")[0]
    served.node.acl.policies.put("ci", [])
    served.node.jobs.put("web", {})

    def undescribed(method: str, template: str, answer: dict[str, Any]) -> set[str]:
        told = document["paths"][template][method]["responses"]["200"]["content"]
        schema = told["application/json"]["schema"]
        if "items" in answer:
            answer, schema = answer["items"][-1], schema["properties"]["items"]["items"]
        meta = schema["properties"].get("meta", {"properties": {}})
        return (answer.keys() - schema["properties"]) | (
            answer.get("meta", {}).keys() - meta["properties"]
        )

    assert undescribed("put", route + "/{name}", client.write("PUT", path, body).body) == set()
    assert undescribed("get", route + "/{name}", client.get(path).body) == set()
    assert undescribed("get", route, client.get(route).body) == set()


def test_an_operation_has_the_fields_of_its_document(document: dict[str, Any]) -> None:
    """Without them a client that was made from the document cannot put a job in a transaction."""
    body = document["paths"]["/v1/transaction"]["post"]["requestBody"]["content"]
    operations = body["application/json"]["schema"]["properties"]["operations"]["items"]["anyOf"]
    told = {each["properties"]["kind"]["const"]: set(each["properties"]) for each in operations}
    assert told["job"] >= {"action", "name", "expect", "spec", "labels"}
    assert told["secret"] >= {"value", "metadata"} and "spec" not in told["secret"]


def test_the_events_of_a_watch_are_described(served: ServedNode, document: dict[str, Any]) -> None:
    """Their names and fields: OpenAPI has no schema for a stream, so in words."""
    schema = document["paths"]["/v1/watch"]["get"]["responses"]["200"]["content"]
    told = set(re.findall(r"`(\w+)`", schema["text/event-stream"]["schema"].get("description", "")))
    served.node.jobs.put("web", {})
    event = next(served.client().stream_events("/v1/watch", {"prefix": "jobs/", "since": "1.0"}))
    assert told >= {event.name, "delete", "bookmark", "end", *event.body}
