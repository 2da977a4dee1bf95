"""Schemathesis generates requests from the OpenAPI document and validates the responses."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Any

import pytest
import requests
import schemathesis
from hypothesis import HealthCheck, given, settings
from hypothesis.strategies import SearchStrategy
from schemathesis.generation import GenerationMode
from schemathesis.specs.openapi.checks import (
    negative_data_rejection,
    positive_data_acceptance,
)

from heroctl_core import Client
from heroctl_core.server import openapi
from heroctl_core.server.routes import ROUTES
from heroctl_core.services.backup_records.backup_records import LOCAL_PREFIX
from tests.harness.forked import ForkedCluster
from tests.harness.samples.api_examples import HELD_LOCK, LEASE, NAME, seed

pytestmark = pytest.mark.long

DOCUMENT: dict[str, Any] = json.loads(json.dumps(openapi.build_openapi_document(ROUTES)))
SCHEMA = schemathesis.openapi.from_dict(DOCUMENT)
ENDLESS = "/v1/watch"  # The watch has its own tests.
OPERATIONS = {
    found.ok().label: found.ok()
    for found in SCHEMA.get_all_operations()
    if found.ok().path != ENDLESS
}
# The state restricts more than a schema can, such as safe names and existing objects. Also, URL
# encoding makes some deliberately invalid requests valid.
NOT_ASKED = [positive_data_acceptance, negative_data_rejection]
# Examples per operation. All operations together take forty seconds.
SEEDED_EXAMPLES = 20
RANDOM_EXAMPLES = 5
# Values that refer to seeded objects, by the name of a parameter or a field.
REFERENCES = {
    "name": NAME,
    "token": NAME,
    "lease": LEASE,
    "version": None,  # the current one, or the previous one for a revert
    "to": "node-1",
    "dest": f"{LOCAL_PREFIX}node-1",
    "job": "base",
    "policies": ["base"],
    "roles": [],
}
# This node has no extensions, stored backups or active alerts.
NOT_SEEDED = {
    *("GET /v1/extensions/{name}", "POST /v1/extensions/{name}", "POST /v1/alerts/acknowledge"),
    *("GET /v1/backup/runs/{name}", "DELETE /v1/backup/archives/{name}"),
    *("POST /v1/backup/restore/{name}", "GET /v1/backup/export"),
}


@dataclass(frozen=True, slots=True)
class Server:
    """A node, and a connection with the operator's token."""

    url: str
    session: requests.Session
    client: Client


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    """Run one ready node."""
    with ForkedCluster(tmp_path_factory.mktemp("described"), size=1) as lone:
        lone.start(bootstrap=True)
        lone.wait_ready()
        token = lone.make_token().read_text().strip()
        with requests.Session() as session, lone.nodes["node-1"].client(timeout_s=60) as client:
            seed(client)
            session.headers["Authorization"] = f"Bearer {token}"
            yield Server(f"http://{lone.nodes['node-1'].api}", session, client)
            assert lone.nodes["node-1"].is_running


def refer_to_seeded_objects(case: schemathesis.Case) -> schemathesis.Case:
    """Replace the random names in a generated request by those of objects that exist."""
    references = REFERENCES | ({"name": "node-1"} if "/members/" in case.path else {})
    if case.path.startswith("/v1/lock-hold"):
        references |= {"name": HELD_LOCK, "holder": "h"}
    for part in (case.path_parameters, case.query, case.body):
        if isinstance(part, dict):
            part.update({key: references[key] for key in part.keys() & references})
    for condition in ("If-Match", "If-None-Match"):  # A random revision never matches.
        (case.headers or {}).pop(condition, None)
    if case.path.startswith("/v1/lock-leases/"):
        case.query = {**(case.query or {}), "lease": LEASE}
    if case.path == "/v1/metrics/{name}" and case.method == "DELETE":
        case.query = {}  # Random labels match no series.
    return case


def restore_seeded_object(server: Server, path: str) -> None:
    """Create the object again that a DELETE request to the path may have removed."""
    kind = path.removeprefix("/v1/").partition("/{")[0]
    seed(server.client, only="locks" if kind.startswith("lock") else kind)


@pytest.mark.parametrize("label", OPERATIONS)
def test_responses_match_openapi_document(
    server: Server, label: str, record_property: Callable[[str, object], None]
) -> None:
    """Valid and invalid requests get the documented status, type and body, never a 500."""
    fitting, wrong = (OPERATIONS[label].as_strategy(generation_mode=m) for m in GenerationMode)

    def send(cases: SearchStrategy[schemathesis.Case], count: int) -> list[int]:
        statuses: list[int] = []

        @settings(max_examples=count, suppress_health_check=list(HealthCheck), database=None)
        @given(case=cases)
        def check(case: schemathesis.Case) -> None:
            response = case.call_and_validate(
                server.url, server.session, excluded_checks=NOT_ASKED, timeout=60
            )
            statuses.append(response.status_code)
            if case.method == "DELETE" and response.status_code == 200:
                restore_seeded_object(server, case.path)

        check()
        return statuses

    if "lock" in label:
        # The lock may be about to expire, so it is acquired anew.
        server.session.delete(f"{server.url}/v1/locks/{NAME}?now=1", timeout=60)
        seed(server.client, only="locks")
    statuses = send((fitting | wrong).map(refer_to_seeded_objects), SEEDED_EXAMPLES)
    statuses += send(fitting | wrong, RANDOM_EXAMPLES)
    record_property("statuses", statuses)
    if label not in NOT_SEEDED:
        assert statuses.count(404) < len(statuses) / 2, statuses
