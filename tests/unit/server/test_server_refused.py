"""Requests that the API refuses: the status, the reason, and what would be allowed."""

from __future__ import annotations

import json
import threading
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest
from test_server_api import DOCUMENTS, WEB, raw

from heroctl_core.client.http_client import Client, build_path
from heroctl_core.errors import (
    CommandRejected,
    HeroctlError,
    NodeFault,
    OutcomeUnknown,
    Overloaded,
    UsageError,
)
from heroctl_core.server.route import Route
from heroctl_core.server.routes import ROUTES
from tests.harness.memory_node import ServedNode


@pytest.mark.parametrize("name", ["../x", "a/../b", "", ".", "x" * 254, "a\x00b", "/a"])
def test_a_bad_name_is_refused(served: ServedNode, name: str) -> None:
    """Empty, too long, or trying to leave a folder: never a row."""
    with pytest.raises(HeroctlError) as caught:
        served.client().write("PUT", build_path("jobs", name), WEB)
    assert caught.value.exit_code in (2, 6)
    assert served.node.jobs.list() == []


@pytest.mark.parametrize(
    ("path", "body", "said"),
    [
        ("/v1/jobs/web", {"spec": {}, "name": "other"}, "the body has the name 'other'"),
        ("/v1/jobs/web", {"spec": {}, "kind": "secret"}, "of kind 'secret'; allowed here: job"),
        ("/v1/jobs/web", {"labels": {}}, "job: spec is missing"),
        ("/v1/jobs/web", {"spec": []}, "is a list, not a map"),
        (
            "/v1/jobs/web",
            {"spec": {}, "lables": {}},
            "unknown field lables; did you mean labels?; allowed: kind,",
        ),
        ("/v1/jobs/web", {"spec": {}, "labels": {"a": 1}}, "labels.a of job web is a number"),
        ("/v1/jobs/web", [1], "the body is a list, not a map"),
        ("/v1/secrets/s", {}, "one of value and value_base64"),
        ("/v1/secrets/s", {"value": "a", "value_base64": "YQ=="}, "one of value and"),
        ("/v1/secrets/s", {"value_base64": "%"}, "secret s: value_base64 is not base64"),
        ("/v1/secrets/s", {"value": 5}, "value of secret s is a number, not text: quote this"),
        ("/v1/acl/policies/p", {"rules": {}}, "rules of policy p is a map, not a list"),
        ("/v1/acl/policies/p", {"rules": [{"name": "x"}]}, "the fields actions, name, resource"),
        ("/v1/acl/tokens/t", {"policies": ["none"]}, "policy none does not exist"),
        ("/v1/acl/tokens/t", {"policies": [], "expires": "soon"}, "allowed: a time such as"),
        ("/v1/acl/tokens/t", {"policies": [], "expires": "2027-01-01T00:00"}, "add Z for UTC"),
        ("/v1/acl/tokens/t", {"policies": [], "expires": "2026-01-01T00:00:00Z"}, "in the past"),
        ("/v1/ingress/i", {"host": "a.b", "port": 1}, "ingress: job is missing"),
        ("/v1/ingress/i", {"host": "a.b", "port": 1, "job": "no"}, "job no does not exist"),
        ("/v1/nodes/n", {"labels": {}}, "node: address is missing"),
        ("/v1/nodes/n", {"address": "a", "resources": 3}, "resources of node n is a number"),
    ],
)
def test_a_wrong_document_is_refused_with_the_reason(
    served: ServedNode, path: str, body: Any, said: str
) -> None:
    """Exit code 2, the field, and what is allowed."""
    with pytest.raises(CommandRejected) as caught:
        served.client().write("PUT", path, body)
    assert said in caught.value.message, caught.value.message
    assert caught.value.exit_code == 2
    assert served.node.replicator.machine.revision == 0


def test_a_body_over_the_limit_is_refused_and_the_limit_named(served: ServedNode) -> None:
    """A 10 MB job: exit code 2, both numbers, nothing stored, and the node goes on."""
    client = served.client()
    job = {"spec": {"blob": "x" * 10_000_000}}
    with pytest.raises(CommandRejected, match=r"body has 10\d+ bytes, the limit is 200000") as got:
        client.write("PUT", "/v1/jobs/big", job)
    assert (got.value.reason, got.value.exit_code) == ("too_large", 2)
    assert served.node.jobs.list() == []
    tcp = served.client(served.token())
    with pytest.raises(CommandRejected, match="the limit is 200000"):
        tcp.write("PUT", "/v1/jobs/big", job)
    assert client.write("PUT", "/v1/jobs/small", WEB).revision


def test_a_row_over_its_limit_is_refused(served: ServedNode) -> None:
    """The body may pass where the row may not: the state's own limit is named."""
    with pytest.raises(CommandRejected, match="limit is 196608") as caught:
        served.client().write("PUT", "/v1/jobs/big", {"spec": {"blob": "x" * 199_000}})
    assert caught.value.reason == "too_large"


@pytest.mark.parametrize(
    ("body", "said"),
    [
        (b"{", "is not valid JSON"),
        (b'{"spec": {}, "spec": {}}', "duplicate key"),
        (b'{"spec": {"a": NaN}}', "NaN is not a JSON"),
        (b'{"spec": {"a": 1e999}}', "JSON cannot hold"),
        (b'{"spec": ' + b'{"a":' * 40 + b"1" + b"}" * 41, "nested deeper"),
        (b"[" * 100_000, "nested deeper"),
        (b"\xff", "is not valid JSON"),
        (b"", "is not valid JSON"),
    ],
)
def test_a_body_that_is_no_json_value_of_ours_is_refused(
    served: ServedNode, body: bytes, said: str
) -> None:
    """Each gets a problem document; none ends the node."""
    token = served.token()
    status, headers, answer = raw(
        served, "PUT", "/v1/jobs/web", body,
        Content_Type="application/json", Authorization=f"Bearer {token}",
    )  # fmt: skip
    assert status == 422, answer
    assert headers["Content-Type"].startswith("application/problem+json")
    told = json.loads(answer)
    assert said in told["detail"]
    assert (told["reason"], told["status"], told["exit_code"]) == ("invalid", 422, 2)


def test_only_json_is_taken(served: ServedNode) -> None:
    """Anything else is 415, before it is read."""
    token = served.token()
    status, _, answer = raw(
        served, "PUT", "/v1/jobs/web", b"spec: {}",
        Content_Type="application/yaml", Authorization=f"Bearer {token}",
    )  # fmt: skip
    assert status == 415 and b"allowed: application/json" in answer


@pytest.mark.parametrize(
    ("header", "value"),
    [("If-Match", '"x"'), ("If-None-Match", "5"), ("Idempotency-Key", "k" * 256)],
)
def test_a_wrong_header_is_refused(served: ServedNode, header: str, value: str) -> None:
    """A condition that is not understood must not be dropped."""
    token = served.token()
    headers = {
        header: value,
        "Content-Type": "application/json",
        "Authorization": "Bearer " + token,
    }
    status, _, answer = raw(served, "PUT", "/v1/jobs/w", json.dumps(WEB).encode(), **headers)
    assert status == 400 and header in json.loads(answer)["detail"]


@pytest.mark.parametrize("query", ["limit=0", "limit=1001", "limit=x", "consistency=maybe"])
def test_a_wrong_query_is_refused(served: ServedNode, query: str) -> None:
    """The allowed values are named."""
    with pytest.raises(UsageError, match="allowed"):
        served.client().get(f"/v1/jobs?{query}")


def test_too_many_requests_are_turned_away_and_others_still_answered(served: ServedNode) -> None:
    """A node whose threads all wait takes a bounded number of requests more. Writes of jobs wait
    without a thread, and health is told."""
    served.node.replicator.stall()
    turned_away = threading.Event()

    def write(number: int) -> str:
        path, body = ("/v1/jobs/web", WEB) if number < 70 else ("/v1/acl/policies/p", {"rules": []})
        with Client(f"unix:{served.socket}") as client:
            try:
                client.write("PUT", path, body)
            except (Overloaded, OutcomeUnknown, NodeFault) as error:
                if error.reason == "overloaded":
                    turned_away.set()
                return error.reason
        return "written"

    with ThreadPoolExecutor(140) as pool:
        jobs = [pool.submit(write, i) for i in range(70)]
        assert served.client().get("/v1/jobs").body["items"] == []
        policies = [pool.submit(write, i) for i in range(70, 140)]
        assert turned_away.wait(10)
        assert raw(served, "GET", "/livez")[0] == 200
        served.node.replicator.close()
        assert "overloaded" in {future.result() for future in policies}
        assert {future.result() for future in jobs} == {"outcome_unknown"}


@pytest.mark.parametrize("route", [r for r in ROUTES if r.is_nonblocking], ids=lambda r: r.template)
def test_what_is_quick_holds_nobody_up(served: ServedNode, route: Route) -> None:
    """It runs on the loop, so while it waits for the cluster everybody else must be answered."""
    documents = {path.split("/")[2]: body for path, body in DOCUMENTS}
    documents["locks"] = {"lease": "0" * 32, "holder": "web", "ttl_s": 10}
    path = route.path.replace("{name:.+}", "x") + ("?lease=" + "0" * 32) * (route.query == "lease")
    body = documents.get(path.split("/")[2], {"status": {}}) if route.takes_body else None
    served.node.replicator.stall()
    with ThreadPoolExecutor(1) as pool:
        waits = pool.submit(served.client().write, route.method, path, body)
        while not served.node.replicator._stalled:
            assert not waits.done()
        assert raw(served, "GET", "/livez")[0] == 200
        served.node.replicator.close()
        assert isinstance(waits.exception(10), OutcomeUnknown)


def test_an_unknown_route_is_a_problem_document(served: ServedNode) -> None:
    """Never a page of HTML."""
    with pytest.raises(CommandRejected, match="no route GET /v1/nothing"):
        served.client().get("/v1/nothing")
    with pytest.raises(CommandRejected, match="no route DELETE /v1/status"):
        served.client().write("DELETE", "/v1/status")
    status, headers, _ = raw(served, "DELETE", "/v1/jobs")
    assert (status, headers["Allow"]) == (405, "GET, HEAD")


def test_a_label_that_no_row_has_is_refused(served: ServedNode) -> None:
    """`label.KEY` is for equal ones; what else there is has `selector`."""
    client = served.client()
    served.node.jobs.put("web", {}, labels={"team": "shop"})
    for query in ("label.team!=shop", "label.team==shop", "label.team=shop&selector=team"):
        with pytest.raises(UsageError):
            client.get(f"/v1/jobs?{query}")
    assert client.get("/v1/jobs?selector=team%21%3Dit").body["items"][0]["name"] == "web"
