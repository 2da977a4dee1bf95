"""The API's description, OpenAPI 3.1, made from the table of routes. Pure."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from typing import Any, Final

from ..base.request_ids import KEY_PATTERN
from ..version import __version__
from . import schemas, wire
from .metrics import CONTENT_TYPE as PROMETHEUS
from .operation_ids import operation_id
from .route import Route, Stream

_PLACE: Final = re.compile(r"\{(\w+)\}")
_BYTES: Final = {"type": "string", "format": "binary"}
_CONTENT: Final[dict[object, str]] = {
    Stream.WATCH: wire.EVENTS_TYPE,
    Stream.SNAPSHOT: wire.SNAPSHOT_TYPE,
    Stream.EXPORT: wire.SNAPSHOT_TYPE,
    "/metrics": PROMETHEUS,
}
_ABOUT: Final = (
    "Every answer says in headers where the state of the node stands: X-Heroctl-Revision, "
    "-Generation, -Leader, and -Age in seconds when it may be stale."
)
_HEADERS: Final[dict[str, tuple[str, schemas.Schema]]] = {
    "If-Match": (
        "the revision that the row must have",
        {"type": "string", "pattern": '^"[0-9]{1,18}"$'},
    ),
    "If-None-Match": ("the row must not exist", {"type": "string", "pattern": r"^\*$"}),
    "Idempotency-Key": (
        "a write that is repeated with the same key takes effect once; use a UUID",
        {"type": "string", "pattern": KEY_PATTERN},
    ),
}


def document(routes: Iterable[Route]) -> dict[str, Any]:
    """The whole description. What has a title is told once, under that name: so it is one type for
    who makes a client of this."""
    schemas: dict[str, Any] = {}
    paths: dict[str, dict[str, Any]] = {}
    for route in routes:
        operation = _shared(_operation(route), schemas)
        paths.setdefault(route.template, {})[route.method.lower()] = operation
    problem = _shared(_problem(), schemas)
    return {
        "openapi": "3.1.0",
        "info": {"title": "HeroCtl", "version": __version__, "description": _ABOUT},
        "paths": paths,
        "components": {
            "schemas": schemas,
            "responses": {"Problem": problem},
            "securitySchemes": {"token": {"type": "http", "scheme": "bearer"}},
        },
        "security": [{"token": []}],
    }


def _shared(part: Any, schemas: dict[str, Any]) -> Any:
    """The same, with a reference in place of each schema that has a title; those go to `schemas`.
    ValueError when two have the same."""
    if isinstance(part, list):
        return [_shared(each, schemas) for each in part]
    if not isinstance(part, Mapping):
        return part
    told = {key: _shared(value, schemas) for key, value in part.items()}
    if not isinstance(name := part.get("title"), str):  # else it may be the schema of a field
        return told
    if schemas.setdefault(name, told) != told:
        raise ValueError(f"two schemas have the title {name}")
    return {"$ref": f"#/components/schemas/{name}"}


def _named(schema: schemas.Schema, name: str) -> schemas.Schema:
    """An object that has no title gets this one."""
    return {"title": name, **schema} if schema.get("type") == "object" else schema


def _operation(route: Route) -> dict[str, Any]:
    name = operation_id(
        route.method, route.template, is_list="items" in route.answer.get("properties", ())
    )
    title = name.title().replace("_", "")
    content = _CONTENT.get(route.function) or _CONTENT.get(route.path) or "application/json"
    answer = _named(route.answer, f"{title}Answer") or (
        schemas.ANY if content == "application/json" else schemas.TEXT
    )
    told: dict[str, Any] = {
        "operationId": name,
        "summary": route.summary,
        "parameters": list(_parameters(route)),
        "responses": {
            "200": {"description": "Done", "content": {content: {"schema": answer}}},
            "default": {"$ref": "#/components/responses/Problem"},
        },
    }
    if route.function in (Stream.DRILL, Stream.RESTORE, Stream.RESTORE_ONLINE):
        told["requestBody"] = {"content": {"application/octet-stream": {"schema": _BYTES}}}
    elif route.takes_body:
        schema = {"application/json": {"schema": _named(route.body, f"{title}Body")}}
        told["requestBody"] = {"required": True, "content": schema}
    if route.is_open:
        told["security"] = []
    return told


def _parameters(route: Route) -> Iterable[dict[str, Any]]:
    for name in _PLACE.findall(route.template):
        yield {"name": name, "in": "path", "required": True, "schema": schemas.NAME}
    for place, names, known in (
        ("query", route.query.split(), schemas.QUERY),
        ("header", route.headers, _HEADERS),
    ):
        for name in names:
            about, schema = known[name]
            yield {"name": name, "in": place, "description": about, "schema": schema}


def _problem() -> dict[str, Any]:
    return {
        "description": "Why it was not done, and what to do",
        "content": {wire.PROBLEM_TYPE: {"schema": schemas.PROBLEM}},
    }
