"""The typed calls agree with the routes that a node declares."""

from __future__ import annotations

import inspect
from collections.abc import Callable, Iterator, Mapping
from importlib import import_module
from pkgutil import iter_modules
from typing import Any, cast, get_args, get_type_hints

import pytest

from heroctl_core import Answer, Client, responses
from heroctl_core.client import typed_api
from heroctl_core.client.typed_api import Documents, TypedApi
from heroctl_core.server.route import Route, Router
from heroctl_core.server.routes import ROUTES
from heroctl_core.server.schemas import to_json_schema

RESPONSES = {
    name: value
    for module in iter_modules(responses.__path__)
    for name, value in vars(import_module(f"{responses.__name__}.{module.name}")).items()
}
NAMES = RESPONSES | vars(typed_api)
METHODS = [
    name
    for name, value in vars(TypedApi).items()
    if inspect.isfunction(value) and not name.startswith("_") and name != "select_kind"
]
SERVICES = [
    name
    for name, value in vars(TypedApi(cast(Client, Client))).items()
    if isinstance(value, Documents)
]


class RecordingClient:
    """A client that finds the route of each request instead of sending it."""

    route: Route

    def request(
        self, method: str, path: str, *, query: Mapping[str, object] | None = None, **_: object
    ) -> Answer:
        self.route, _names = Router(ROUTES).find_route(method, path)
        self.route.check_query(key for key, value in (query or {}).items() if value is not None)
        return Answer({}, None, None, None, None)

    def get(self, path: str, query: Mapping[str, object] | None = None) -> Answer:
        return self.request("GET", path, query=query)

    def _get_awaited(self, path: str, *_: object) -> Answer:
        return self.get(path)


def call_with_examples(method: Callable[..., object]) -> None:
    parameters = inspect.signature(method).parameters.values()
    required = [p for p in parameters if p.default is p.empty and p.kind is not p.VAR_KEYWORD]
    method(**{p.name: {} if p.name == "query" else "x" for p in required})


def list_keys(schema: Mapping[str, Any], path: str = "") -> Iterator[str]:
    """Yield the path of each declared key. A generic part, such as a document, declares none."""
    for name, field in schema.get("properties", {}).items():
        yield f"{path}.{name}"
        yield from list_keys(field, f"{path}.{name}")
    for part in (*schema.get("anyOf", ()), schema.get("items"), schema.get("additionalProperties")):
        if isinstance(part, Mapping):
            yield from list_keys(part, path)


@pytest.mark.parametrize("name", METHODS)
def test_method_returns_the_response_of_its_operation(name: str) -> None:
    """Each method requests the operation of its name, and claims no key that the node lacks."""
    client = RecordingClient()
    call_with_examples(getattr(TypedApi(cast(Client, client)), name))
    assert client.route.id == name
    claimed = {*list_keys(to_json_schema(get_type_hints(getattr(TypedApi, name), NAMES)["return"]))}
    assert claimed
    assert claimed <= {*list_keys(client.route.response)}


@pytest.mark.parametrize("name", SERVICES)
def test_documents_have_the_type_that_the_node_lists(name: str) -> None:
    """`api.jobs` is annotated with the type of the items of GET /v1/jobs, and so on."""
    client = RecordingClient()
    getattr(TypedApi(cast(Client, client)), name).list()
    line = next(x for x in inspect.getsource(TypedApi).splitlines() if f"self.{name}: " in x)
    [document] = get_args(eval(line.split(": ")[1].split(" = ")[0], NAMES))
    assert client.route.response["properties"]["items"]["items"] == to_json_schema(document)
