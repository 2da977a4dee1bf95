"""Generation of the OpenAPI 3.1 document from the route table."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from typing import Any, Final

from ..base.request_ids import KEY_PATTERN
from ..responses.common import ProblemJson
from ..version import __version__
from . import wire
from .metrics import CONTENT_TYPE as PROMETHEUS
from .query import Query
from .route import Route, StreamRoute
from .schemas import NAME, JsonSchema, Schema, to_json_schema

_PATH_PARAMETER: Final = re.compile(r"\{(\w+)\}")
_BYTES: Final = {"type": "string", "format": "binary"}
_CONTENT_TYPES: Final[dict[object, str]] = {
    StreamRoute.WATCH: wire.EVENTS_TYPE,
    StreamRoute.SNAPSHOT: wire.SNAPSHOT_TYPE,
    StreamRoute.EXPORT: wire.SNAPSHOT_TYPE,
    "/metrics": PROMETHEUS,
}
_API_DESCRIPTION: Final = (
    "Every response describes the node's state in the headers X-Heroctl-Revision, "
    "X-Heroctl-Generation and X-Heroctl-Leader. A response that may be stale also has "
    "X-Heroctl-Age, in seconds."
)
_HEADERS: Final = {
    "If-Match": Query(
        "write only if the resource has this revision", Schema(str, pattern='^"[0-9]{1,18}"$')
    ),
    "If-None-Match": Query(
        "write only if the resource does not exist", Schema(str, pattern=r"^\*$")
    ),
    "X-Heroctl-Rows": Query(
        "return up to this many items from one revision, instead of one page",
        Schema(str, pattern="^[1-9][0-9]{0,17}$"),
    ),
    "Idempotency-Key": Query(
        "a write that is repeated with the same key takes effect once; use a UUID",
        Schema(str, pattern=KEY_PATTERN),
    ),
}


def build_openapi_document(routes: Iterable[Route]) -> dict[str, Any]:
    """Build the OpenAPI document for `routes`.

    Each schema with a title is defined once under that name, so that a generated client has a
    single type for it.
    """
    schemas: dict[str, Any] = {}
    paths: dict[str, dict[str, Any]] = {}
    for route in routes:
        operation = _extract_titled_schemas(_build_openapi_operation(route), schemas)
        paths.setdefault(route.template, {})[route.method.lower()] = operation
    problem = _extract_titled_schemas(_build_problem_response(), schemas)
    return {
        "openapi": "3.1.0",
        "info": {"title": "HeroCtl", "version": __version__, "description": _API_DESCRIPTION},
        "paths": paths,
        "components": {
            "schemas": schemas,
            "responses": {"Problem": problem},
            "securitySchemes": {"token": {"type": "http", "scheme": "bearer"}},
        },
        "security": [{"token": []}],
    }


def _extract_titled_schemas(part: Any, schemas: dict[str, Any]) -> Any:
    """Return `part` with each titled schema moved to `schemas` and replaced by a reference.

    Raises:
        ValueError: Two different schemas have the same title.
    """
    if isinstance(part, list):
        return [_extract_titled_schemas(item, schemas) for item in part]
    if not isinstance(part, Mapping):
        return part
    resolved = {key: _extract_titled_schemas(value, schemas) for key, value in part.items()}
    # A title that is not a string may be the schema of a field called "title".
    if not isinstance(name := part.get("title"), str):
        return resolved
    if schemas.setdefault(name, resolved) != resolved:
        raise ValueError(f"cannot build the OpenAPI document: two schemas have the title {name}")
    return {"$ref": f"#/components/schemas/{name}"}


def _add_default_schema_title(schema: JsonSchema, name: str) -> JsonSchema:
    return {"title": name, **schema} if schema.get("type") == "object" else schema


def _build_openapi_operation(route: Route) -> dict[str, Any]:
    title = route.id.title().replace("_", "")
    content = (
        _CONTENT_TYPES.get(route.handler) or _CONTENT_TYPES.get(route.path) or "application/json"
    )
    response = _add_default_schema_title(route.response, f"{title}Answer") or (
        to_json_schema(Any if content == "application/json" else str)
    )
    if content == wire.SNAPSHOT_TYPE:  # A generated client would decode any other string as text.
        response = _BYTES
    operation: dict[str, Any] = {
        "operationId": route.id,
        "summary": route.summary,
        "parameters": list(_build_openapi_parameters(route)),
        "responses": {
            "200": {"description": "Success", "content": {content: {"schema": response}}},
            "default": {"$ref": "#/components/responses/Problem"},
        },
    }
    if route.handler in (StreamRoute.DRILL, StreamRoute.RESTORE, StreamRoute.RESTORE_ONLINE):
        operation["requestBody"] = {"content": {"application/octet-stream": {"schema": _BYTES}}}
    elif route.takes_body:
        schema = {
            "application/json": {"schema": _add_default_schema_title(route.body, f"{title}Body")}
        }
        operation["requestBody"] = {"required": True, "content": schema}
    if route.is_public:
        operation["security"] = []
    return operation


def _build_openapi_parameters(route: Route) -> Iterable[dict[str, Any]]:
    for name in _PATH_PARAMETER.findall(route.template):
        yield {"name": name, "in": "path", "required": True, "schema": NAME.json}
    headers = {name: _HEADERS[name] for name in route.headers}
    for location, parameters in (("query", route.query), ("header", headers)):
        for name, (description, declared, _) in parameters.items():
            schema = to_json_schema(declared)
            yield {"name": name, "in": location, "description": description, "schema": schema}


def _build_problem_response() -> dict[str, Any]:
    return {
        "description": (
            "The reason why the request failed, and a suggested next step. Status 500 with the "
            "reason `invalid` is a bug in an extension's `apply`: nothing was written, so do not "
            "retry"
        ),
        "content": {wire.PROBLEM_TYPE: {"schema": to_json_schema(ProblemJson)}},
    }
