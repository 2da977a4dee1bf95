'''The `operation` decorator, which turns a typed function into a route of the API.

One declaration provides request validation, OpenAPI, the reference page and the client's retry
rule. Run scripts/generate after changing one, to regenerate the last two.

    @operation("POST /v1/task-run/{name:.+}", permission="write on task", retry=Retry.WITH_KEY)
    def run_task(node: ApiNode, actor: Actor, name: str, request_id: bytes | None) -> TaskRunJson:
        """Request a manual run of a task."""

The function's name is the operation id, which is public, and its docstring is the summary. It takes
only the parameters that it needs:

- `node`, `actor`, the path parameter, `request_id` (from Idempotency-Key), `expect` (from If-Match
  and If-None-Match, which are refused without this parameter), and `call` (the whole request).
- Query parameters, such as `now: Annotated[bool, flag("...")]`; see query.py.
- The fields of the body, which are keyword-only; see schemas.py for their types. A field without a
  default is required, and null counts as absent.

It returns a TypedDict of responses/, which also describes the response in OpenAPI, an `ApiReply`,
or a command that is then proposed for the actor. A long poll returns a future for its `ApiReply`,
so that it occupies no thread.
'''

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Mapping
from inspect import Parameter, signature
from operator import itemgetter
from types import ModuleType, SimpleNamespace
from typing import Any, Final, NamedTuple, cast, get_args, get_origin, get_type_hints, is_typeddict

from ..responses.common import WrittenJson
from ..services.access_control.authorization import Actor
from . import documents
from .node_interface import ApiNode
from .query import Query, read_query
from .route import HandlerResult, Retry, Route, StreamRoute
from .schemas import NAME, Json, Schema, choice, closed
from .wire import ApiCall, ApiReply

Handler = Callable[..., Mapping[str, object] | HandlerResult]
IGNORED: Final = Schema()  # Released operations that accept any body must keep doing so.
_CONTEXT: Final = ("node", "actor", "call", "request_id", "expect")


class Document(NamedTuple):
    """Marks a request body as a resource document of the given kind.

    Such a body also accepts `kind`, `name` and `meta`, so that a client can send back a document
    that it has read.
    """

    kind: str
    title: str = ""


def operation(
    request: str,
    *,
    permission: str,
    id: str = "",  # noqa: A002
    returns: object = None,
    retry: Retry | None = None,
    body: str | Document | Schema = "",
    query: Mapping[str, Query] | None = None,
    guard: Callable[[Actor], None] | None = None,
    **flags: bool,
) -> Callable[[Handler], Route]:
    """Declare an operation. routes.py collects the result from the function's module.

    Args:
        request: The method and the path, such as "GET /v1/jobs/{name:.+}".
        permission: What the caller needs; see `Route`. The function must enforce it.
        id: The operation id, if it is not the function's name.
        returns: The type of the response, if the function does not return a TypedDict. The default
            is the result of a write.
        retry: The retry rule. The default is SAFE for GET, and NEVER for other methods.
        body: The kind of the body, as errors name it. With a `Schema`, only its types are checked,
            and the function reads `call.body`. By default, a body must be empty.
        query: Query parameters that the function reads from `call` instead of its arguments.
        guard: A permission check that precedes the checks of the query and the field names.
        **flags: The `is_*` attributes of `Route`.
    """
    method, path = request.split()
    in_path = re.findall(r"\{(\w+)", path)

    def build_route(function: Handler) -> Route:
        parameters = signature(function).parameters
        own = {
            name: parameter.annotation
            for name, parameter in parameters.items()
            if name not in _CONTEXT and name not in in_path
        }
        types = get_type_hints(
            SimpleNamespace(__annotations__=own), function.__globals__, include_extras=True
        )
        fields = {n: parameters[n] for n in own if parameters[n].kind is Parameter.KEYWORD_ONLY}
        in_query = {name: get_args(types[name])[1] for name in own if name not in fields}
        all_query = {**in_query, **(query or {})}
        defaults = [parameters[name].default for name in in_query]
        # `handle_call` lists every available argument in this order.
        available = [*_CONTEXT, *in_query, *in_path]
        positions = [available.index(name) for name in parameters if name not in fields]
        select = itemgetter(*positions, 0, 0)  # With two more items, it always returns a tuple.
        body_schema, read_body = _build_body_schema_and_reader(body, fields, types)
        may_be_stale = "consistency" in all_query

        def handle_call(node: ApiNode, actor: Actor, call: ApiCall) -> HandlerResult:
            if guard is not None:
                guard(actor)
            values: list[object] = [node, actor, call, call.request_id, call.expect]
            if in_query:
                values += map(
                    _apply_parameter_default, read_query(in_query, call).values(), defaults
                )
            values += call.names.values()
            result: Any = function(*select(values)[:-2], **read_body(call))
            if isinstance(result, dict):
                result = ApiReply(result)
            if may_be_stale and isinstance(result, ApiReply) and call.is_stale:
                return result._replace(stale=True)
            return cast("HandlerResult", result)

        return Route(
            method,
            path,
            handle_call,
            id or function.__name__,
            " ".join((function.__doc__ or "").split()),
            permission,
            retry or (Retry.SAFE if method == "GET" else Retry.NEVER),
            all_query,
            body_schema,
            (lambda: _find_response_type(function)) if returns is None else returns,
            peek=None,
            is_conditional="expect" in parameters,
            **flags,
        )

    return build_route


def declare_streaming_route(
    request: str,
    handler: StreamRoute,
    name: str,
    query: Json,
    returns: object = Any,
    *,
    permission: str,
    **flags: bool,
) -> Route:
    """Declare an operation that streams its request or response. `name` is the operation id."""
    method, path = request.split()
    retry = Retry.SAFE if method == "GET" else Retry.NEVER
    return Route(
        method,
        path,
        handler,
        name,
        handler.value,
        permission,
        retry,
        query,
        Any,
        returns,
        None,
        **flags,
    )


def _find_response_type(function: Handler) -> object:
    hint = get_type_hints(function)["return"]
    is_declared = is_typeddict(get_origin(hint) or hint) or any(map(is_typeddict, get_args(hint)))
    return hint if is_declared else WrittenJson


def _apply_parameter_default(value: object, default: object) -> object:
    return default if value is None and default is not Parameter.empty else value


def _build_body_schema_and_reader(
    body: str | Document | Schema, fields: Mapping[str, Parameter], types: Json
) -> tuple[Schema, Callable[[ApiCall], Json]]:
    """Return the schema of a body, and a function that checks and returns its fields."""
    if fields and (not body or isinstance(body, Schema)):
        raise TypeError(f"the body with the fields {', '.join(fields)} needs a kind: body=KIND")
    if isinstance(body, Schema):
        return body, lambda _: {}
    if not body:
        return IGNORED, documents.require_empty_body
    required = [name for name, field in fields.items() if field.default is Parameter.empty]
    declared = {name + "?" * (name not in required): types[name] for name in fields}
    kind, title = body if isinstance(body, Document) else (body, "")
    if isinstance(body, Document):
        declared = {"kind?": choice(kind), "name?": NAME, "meta?": Any, **declared}

    allowed = frozenset(fields)
    needed = frozenset(required)

    def read_body_fields(call: ApiCall) -> Json:
        given: Json = call.body
        if not allowed.issuperset(given):
            documents.validate_fields(call, kind, fields)
        elif given.keys() >= needed and None not in given.values():
            return given  # This is the usual case, and the hot write routes depend on its speed.
        values = {name: value for name in fields if (value := given.get(name)) is not None}
        for name in required:
            if name not in values:  # Null is a value only for a field that may hold any JSON.
                is_null = types[name] is Any and name in given
                values[name] = None if is_null else documents.require_field(given, kind, name)
        return values

    return closed(declared, **({"title": title} if title else {})), read_body_fields


def collect_routes(*modules: ModuleType) -> Iterator[Route]:
    """Yield the routes, and the lists of routes, that the modules define, in source order."""
    for module in modules:
        for value in vars(module).values():
            candidates = value if isinstance(value, list) else [value]
            yield from (route for route in candidates if isinstance(route, Route))
