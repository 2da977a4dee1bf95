"""Every route refuses values of the wrong type, without quoting them and without any effect."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from typing import Any

import pytest

from heroctl_core.errors import CommandRejected, ConfigError, UsageError
from heroctl_core.responses.restores import FILE_KEY_HEADER
from heroctl_core.server import schemas
from heroctl_core.server.route import Route
from heroctl_core.server.routes import ROUTES
from heroctl_core.state.extensions import Extension
from tests.harness.in_memory.memory_node import ServedNode, serve
from tests.harness.raw_http import send_raw
from tests.harness.samples.api_examples import NAME, JsonPath, example_body, replace_at, seed, walk

SECRET = "hunter2"
WRONG: list[Any] = [SECRET, "", 0, 7.5, True, False, [], [SECRET], {}, {"password": SECRET}]
FREE_FORM = {"spec", "status", "resources"}  # These must be maps, but their content is not typed.
WITH_BODY = [route for route in ROUTES if route.body]


@pytest.fixture
def seeded(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ServedNode]:
    extensions = [Extension(NAME, lambda *_: {})]
    with serve(tmp_path_factory.mktemp("seeded"), extensions=extensions) as served:
        seed(served.client())
        yield served


def example_path(route: Route) -> str:
    return re.sub(r"\{.*\}", NAME, route.path)


def accepted_types(route: Route, path: JsonPath, valid: Any) -> set[type]:
    """Return the documented types for a path in the example body.

    They are independent of the schemas under test. An empty set means that any type is accepted.
    """
    if not FREE_FORM.isdisjoint(path[:-1]) or ("settings" in route.path and path):
        return set()
    if path[-1:] in (("expires",), ("start",)) or (path[-3:-2], path[-1:]) == (("samples",), (0,)):
        return {str, int}
    if route.path == "/v1/metrics" and not path:
        return {dict, list}
    is_number = type(valid) is float or "values" in path[:-1] or "locks" in route.path
    return {int, float} if is_number and type(valid) in (int, float) else {type(valid)}


@pytest.mark.slow
@pytest.mark.parametrize("route", WITH_BODY, ids=lambda route: route.template)
def test_wrong_type_anywhere_in_a_body_is_refused(seeded: ServedNode, route: Route) -> None:
    client = seeded.client()
    example = example_body(route)
    revision = seeded.node.revision
    for path, valid in walk(example):
        accepted = accepted_types(route, path, valid)
        for wrong in (item for item in WRONG if accepted and type(item) not in accepted):
            body = replace_at(example, path, wrong)
            try:
                answer = client.request(route.method, example_path(route), body=body).body
            except CommandRejected as error:
                reason = error.reason
                detail = error.message
            except ConfigError as error:
                # These are blocks of server.yaml, whose errors quote every value but a secret.
                assert route.path == "/v1/cluster/config" and error.http_status < 500
                assert str(path[0]) in error.message
                continue
            else:  # These routes report each operation separately.
                assert route.path in ("/v1/check", "/v1/read", "/v1/batch"), (path, wrong)
                [problem] = answer["refused" if "refused" in answer else "items"]
                reason = problem["reason"]
                detail = problem["detail"]
            assert reason == "invalid" and SECRET not in detail, (path, wrong, detail)
    assert seeded.node.revision == revision


@pytest.mark.parametrize("route", WITH_BODY, ids=lambda route: route.template)
def test_example_and_null_for_an_optional_field_pass_the_type_check(route: Route) -> None:
    example = example_body(route)
    route.check_body(example, NAME)
    for field in route.body.get("properties", ()):
        route.check_body({**example, field: None}, NAME)


def test_wrong_type_of_any_query_parameter_is_refused(seeded: ServedNode) -> None:
    client = seeded.client()
    revision = seeded.node.revision
    for route in ROUTES:
        for name, parameter in route.query.items():
            schema = schemas.to_json_schema(parameter.type)
            if "enum" in schema or schema["type"] == "integer":
                for wrong in ("true", "", "-1", "1.0", "9" * 30):
                    target = f"{example_path(route)}?{name}={wrong}"
                    with pytest.raises(UsageError, match=f"{name} is .*allowed"):
                        if route.method == "GET":
                            client.get(target)
                        else:
                            client.request(
                                route.method, target, body={} if route.takes_body else None
                            )
    assert seeded.node.revision == revision


def test_query_that_is_not_utf_8_is_refused(seeded: ServedNode) -> None:
    with pytest.raises(UsageError, match="the query string is not valid UTF-8"):
        seeded.client().get("/v1/jobs?prefix=%ff")


PLAN = {"cron": "0 3 * * *", "zone": "UTC", "on_lost": "leave", "runner": "r", "fence": 1}


@pytest.mark.parametrize(
    ("path", "body", "message"),
    [
        ("task-claim/web", {**PLAN, "fence": 2**63}, "fence is outside the range of 64-bit"),
        ("task-claim/web", {**PLAN, "cron": "9" * 5000 + "-1 * * * *"}, "cron is"),
        ("task-claim/web", {**PLAN, "zone": "a/" * 400 + "b"}, "is not a time zone"),
        ("metrics", {"series": "m", "start": 1, "step_s": 1e308, "values": [1, 2]}, "step_s is"),
    ],
    ids=["fence", "cron", "zone", "step_s"],
)
def test_extreme_value_is_refused(seeded: ServedNode, path: str, body: Any, message: str) -> None:
    with pytest.raises(CommandRejected, match=message):
        seeded.client().request("POST", f"/v1/{path}", body=body)


@pytest.mark.parametrize(
    ("path", "header", "status"),
    [
        ("/v1/read", {"Content-Length": "0" * 5000 + "2"}, 422),
        ("/v1/snapshot", {FILE_KEY_HEADER: "caf\xe9"}, 422),
    ],
    ids=["length", "key"],
)
def test_odd_header_is_no_server_error(
    served: ServedNode, path: str, header: dict[str, str], status: int
) -> None:
    headers = {"Authorization": f"Bearer {served.token()}", "Content-Type": "application/json"}
    answer = send_raw(served, "POST", path, b"{}", **headers, **header)
    assert answer[0] == status, json.loads(answer[2])


@pytest.mark.parametrize("name", ["cluster/sync-time", "backup/flush", "backup/verify"])
@pytest.mark.parametrize("body", [{"dry_run": True}, {"dest": SECRET}, [], False])
def test_action_without_fields_refuses_a_body(seeded: ServedNode, name: str, body: Any) -> None:
    revision = seeded.node.revision
    with pytest.raises(CommandRejected, match="takes no fields") as refused:
        seeded.client().request("POST", f"/v1/{name}", body=body)
    assert SECRET not in str(refused.value) and seeded.node.revision == revision
