"""Operations on jobs, secrets, settings, access control, ingress routes and nodes.

The catalog checks the permissions.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Annotated, Any, Final

from ..base.clock import parse_duration_s
from ..base.formatting import quote_last_argument
from ..base.kinds import KINDS
from ..errors import Conflict
from ..responses.cluster import KeyRotationJson
from ..responses.common import ListJson, WrittenJson
from ..responses.resources import (
    ClosedRuleJson,
    DecisionJson,
    IngressJson,
    JobJson,
    NodeJson,
    PolicyJson,
    RoleJson,
    SecretJson,
    SettingJson,
    TokenDecisionJson,
    TokenJson,
    TokenReplacedJson,
    TokenWrittenJson,
)
from ..services.access_control.acl import ANONYMOUS
from ..services.access_control.authorization import Actor, check_permission
from ..services.catalogue import ResourceServices
from ..services.values import invalid_input
from ..state.commands import Command
from . import documents
from .declaration import IGNORED, Document, Handler, operation
from .node_interface import ApiNode
from .query import CONSISTENCY, LABELS, SELECTOR, Query, flag, read_query
from .resource_routes import (
    BEFORE,
    build_collection_path,
    declare_delete_route,
    declare_prefix_routes,
    declare_read_routes,
    declare_version_routes,
)
from .route import Retry, Route
from .schemas import (
    INTEGER,
    NAME,
    TIME,
    Json,
    Schema,
    any_of,
)
from .wire import ApiCall, ApiReply, build_write_reply

# The PUT route and the type of a document of each kind. `_declare_resource_routes` adds them.
PUT_ROUTES: Final[dict[str, Route]] = {}
DOCUMENTS: Final[dict[str, object]] = {}

_Labels = dict[str, str] | None
_FILTERS: Final = {
    "before": BEFORE,
    "changed_since": Query("only resources modified at or after this time"),
}
_LABEL_FILTERS: Final = {**LABELS, "selector": SELECTOR, **_FILTERS}
_LACKS_COPIES: Final = flag("only jobs whose status has fewer `running` than `replicas`")


def _declare_resource_routes(
    document: object,
    *,
    filters: Mapping[str, Query] = _FILTERS,
    returns: object = None,
    retry: Retry = Retry.WITH_KEY,
    is_nonblocking: bool = False,
) -> Callable[[Handler], list[Route]]:
    """Return a decorator that builds all routes of a resource from its `put_KIND` handler.

    `document` is the TypedDict of the resource as it is read.
    """

    def build_resource_routes(function: Handler) -> list[Route]:
        kind = function.__name__.removeprefix("put_")
        request = f"PUT {build_collection_path(kind)}/{{name:.+}}"
        body = Document(kind, f"{kind.title()}Document")
        put = PUT_ROUTES[kind] = operation(
            request,
            permission=f"write on {KINDS[kind].resource}",
            returns=returns,
            retry=retry,
            body=body,
            is_nonblocking=is_nonblocking,
            is_batchable=is_nonblocking,
        )(function)
        DOCUMENTS[kind] = document
        query = {"consistency": CONSISTENCY, **filters}
        list_all, get = declare_read_routes(kind, document, query)
        delete = declare_delete_route(kind, is_nonblocking=is_nonblocking)
        get, *versions = (
            declare_version_routes(kind, document) if KINDS[kind].is_versioned else [get]
        )
        return [list_all, get, put, delete, *versions]

    return build_resource_routes


@_declare_resource_routes(
    JobJson, filters={**_LABEL_FILTERS, "lacks_copies": _LACKS_COPIES}, is_nonblocking=True
)
def put_job(
    node: ResourceServices, name: str, expect: int | None, *, spec: Json, labels: _Labels = None
) -> Command:
    """Create or update a job."""
    return node.jobs.put_command(name, spec, labels=labels, expect=expect)


@operation(
    "PUT /v1/job-status/{name:.+}",
    permission="status on job",
    retry=Retry.WITH_KEY,
    body=Document("job status"),
    is_nonblocking=True,
    is_batchable=True,
)
def put_job_status(node: ResourceServices, name: str, *, status: Json) -> Command:
    """Record the observed status of a job."""
    return node.jobs.status_command(name, status)


# Writing a secret can block while it waits for the keyring.
@_declare_resource_routes(SecretJson)
def put_secret(
    node: ResourceServices,
    actor: Actor,
    name: str,
    expect: int | None,
    *,
    value: str | None = None,
    value_base64: str | None = None,
    metadata: _Labels = None,
) -> Command:
    """Encrypt and store a secret. If it has metadata, `metadata` is required and replaces it."""
    data = documents.parse_secret_value(name, value, value_base64)
    return node.secrets.put_command(name, data, metadata=metadata, expect=expect, actor=actor)


@operation(
    "PUT /v1/secret-value/{name:.+}",
    permission="write on secret",
    retry=Retry.WITH_KEY,
    body="secret value",
)
def put_secret_value(
    node: ResourceServices,
    actor: Actor,
    name: str,
    expect: int | None,
    *,
    value: str | None = None,
    value_base64: str | None = None,
) -> Command:
    """Encrypt and store a secret's value, and keep its metadata."""
    data = documents.parse_secret_value(name, value, value_base64)
    return node.secrets._put_value_command(name, data, expect, actor)


@_declare_resource_routes(SettingJson, is_nonblocking=True)
def put_setting(node: ResourceServices, name: str, expect: int | None, *, value: Any) -> Command:
    """Create or update a setting."""
    return node.settings.put_command(name, value, expect=expect)


PREFIX_ROUTES: Final = [*declare_prefix_routes("secret"), *declare_prefix_routes("setting")]

_Rules = list[Annotated[Json, ClosedRuleJson]]


# ACL writes can block while they wait for current rows.
@_declare_resource_routes(PolicyJson)
def put_policy(
    node: ApiNode, actor: Actor, name: str, expect: int | None, call: ApiCall, *, rules: _Rules
) -> WrittenJson:
    """Create or update a policy."""
    # `snapshot restore-object` marks its documents in `meta`.
    is_restored = call.body.get("meta") == {"restored": True}
    put = node.acl.policies._restore if is_restored else node.acl.policies.put
    written = put(name, rules, expect=expect, request_id=call.request_id, actor=actor)
    if name == ANONYMOUS:
        return {**written.to_json(), "warnings": [*node.acl.warnings()]}
    return written.to_json()


@_declare_resource_routes(RoleJson)
def put_role(
    node: ApiNode,
    actor: Actor,
    name: str,
    expect: int | None,
    call: ApiCall,
    *,
    policies: list[str],
) -> ApiReply:
    """Create or update a role."""
    return build_write_reply(
        node.acl.roles.put(name, policies, expect=expect, request_id=call.request_id, actor=actor)
    )


_EXPIRY: Final = (
    any_of(TIME, Schema(str, description="A duration, such as 90d or 1h30m."), INTEGER) | None
)
_FIRST_TOKEN: Final = Schema(
    TokenWrittenJson, required=["revision", "accessor", "token"], title="FirstToken"
)


@_declare_resource_routes(
    TokenJson,
    filters={"before": BEFORE},
    returns=TokenWrittenJson,
    retry=Retry.MANUAL,  # A new token's secret is returned only once, so a retry cannot recover it.
)
def put_token(
    node: ApiNode,
    actor: Actor,
    name: str,
    expect: int | None,
    call: ApiCall,
    *,
    policies: list[str] | None = None,
    roles: list[str] | None = None,
    expires: Annotated[str | int | None, _EXPIRY] = None,
    accessor: Any = None,  # It is ignored, so that a token that was read can be written back.
) -> ApiReply:
    """Create or update a token. The secret of a new token appears only in this response."""
    fields = _parse_token_fields(node, policies, roles, expires)
    if call.body.get("meta") == {"applied": True}:  # `apply` could not read the token itself.
        _refuse_revival(node, actor, name, fields[-1])
    written = node.acl.tokens._put(
        name, *fields, expect, call.request_id, actor, is_duration=_is_duration(expires)
    )
    return build_write_reply(written)


def _refuse_revival(node: ApiNode, actor: Actor, name: str, expires_ms: int | None) -> None:
    check_permission(actor, "write", "acl", name)
    token = node.acl.tokens.get(name, default=None)
    old_ms = None if token is None else token.expires_ms
    if old_ms is not None and old_ms != expires_ms and old_ms <= node.acl._time_ms():
        raise Conflict(
            f"token {name}: it has expired, and apply does not revive it",
            hint="remove the document, or with a token that may read it, run: "
            f"heroctl acl token extend --expires 90d {quote_last_argument(name)}",
        )


@operation(
    "POST /v1/token-replace/{name:.+}",
    permission="write on acl",
    retry=Retry.MANUAL,
    body=Document("token"),
)
def replace_token(
    node: ApiNode,
    actor: Actor,
    name: str,
    expect: int | None,
    request_id: bytes | None,
    *,
    policies: list[str] | None = None,
    roles: list[str] | None = None,
    expires: Annotated[str | int | None, _EXPIRY] = None,
    accessor: Any = None,
) -> TokenReplacedJson:
    """Revoke a token's secret and return a new one, which appears only in this response.

    With an empty document, nothing else changes. Any other is written as by PUT, in the same write.
    """
    tokens = node.acl.tokens
    if (policies, roles, expires) != (None, None, None):
        fields = _parse_token_fields(node, policies, roles, expires)
        written = tokens._put(
            name,
            *fields,
            expect,
            request_id,
            actor,
            replace=True,
            is_duration=_is_duration(expires),
        )
    else:
        written = tokens.replace(name, expect=expect, request_id=request_id, actor=actor)
    token = tokens.get(name, default=None, consistency="stale")
    warnings = []
    if token and token.expires_ms is not None and token.expires_ms <= node.acl._time_ms():
        command = f"heroctl acl token extend --expires 90d {quote_last_argument(name)}"
        warnings.append(f"token {name} has expired; to use it, run: {command}")
    return {**written.to_json(), "warnings": warnings}


def _is_duration(expires: str | int | None) -> bool:
    return isinstance(expires, str) and parse_duration_s(expires) is not None


def _parse_token_fields(
    node: ApiNode, policies: list[str] | None, roles: list[str] | None, expires: str | int | None
) -> tuple[list[str], list[str], int | None]:
    if policies is None and roles is None:
        raise invalid_input("token: policies is missing")
    expires_ms = (
        None if expires is None else documents.parse_expiry_ms(expires, node.acl._time_ms())
    )
    return [] if policies is None else policies, [] if roles is None else roles, expires_ms


@_declare_resource_routes(IngressJson, is_nonblocking=True)
def put_ingress(
    node: ResourceServices,
    name: str,
    expect: int | None,
    call: ApiCall,
    *,
    host: str,
    path: str = "/",
    job: Annotated[str, NAME],
    port: Annotated[int, Schema(int, minimum=1, maximum=65535)],
    tls: bool = True,
) -> Command:
    """Create or update an ingress route."""
    # The catalog refuses null here, which would otherwise select the default.
    path = call.body.get("path", path)
    tls = call.body.get("tls", tls)
    return node.ingress.put_command(
        name, host=host, path=path, job=job, port=port, tls=tls, expect=expect
    )


@_declare_resource_routes(NodeJson, filters=_LABEL_FILTERS, is_nonblocking=True)
def put_node(
    node: ResourceServices,
    name: str,
    expect: int | None,
    *,
    address: str,
    labels: _Labels = None,
    resources: Json | None = None,
) -> Command:
    """Create or update a node in the catalog."""
    return node.nodes.put_command(
        name, address=address, labels=labels, resources=resources or {}, expect=expect
    )


@operation(
    "PUT /v1/node-status/{name:.+}",
    permission="run on node",
    retry=Retry.WITH_KEY,
    body=Document("node status"),
    is_nonblocking=True,
    is_batchable=True,
)
def put_node_status(node: ResourceServices, name: str, *, status: Json) -> Command:
    """Record the observed status of a node in the catalog."""
    return node.nodes.status_command(name, status)


@operation(
    "PUT /v1/node-heartbeat/{name:.+}",
    permission="status on node",
    retry=Retry.SAFE,
    body=Document("heartbeat"),
    is_urgent=True,
    returns={"state": str},
)
def send_heartbeat(
    node: ResourceServices, actor: Actor, name: str, *, ttl_s: int | None = None
) -> Json:
    """Report that a node in the catalog is alive."""
    node.nodes.heartbeat(name, ttl_s=ttl_s, actor=actor)
    return {"state": "ready"}


@operation(
    "POST /v1/acl/bootstrap",
    permission="the machine's operator",
    body=IGNORED,
    returns=_FIRST_TOKEN,
)
def bootstrap_acl(node: ApiNode, actor: Actor) -> ApiReply:
    """Create the first token."""
    return build_write_reply(node.acl.bootstrap(actor=actor))


@operation(
    "POST /v1/acl/reset", permission="the machine's operator", body=IGNORED, returns=_FIRST_TOKEN
)
def reset_acl(node: ApiNode, actor: Actor) -> ApiReply:
    """Revoke all tokens and create a new first token."""
    return build_write_reply(node.acl.reset(actor=actor))


_WHO_QUERY: Final = {
    "action": Query("the action to check, such as write"),
    "resource": Query("the kind of resource to check, such as job"),
    "name": Query("the name of the resource to check"),
    "consistency": CONSISTENCY,
}
_CAN_QUERY: Final = {"token": Query("the name of the token to check"), **_WHO_QUERY}


@operation("GET /v1/acl/can", permission="read on acl", id="can", query=_CAN_QUERY)
def check_token_permission(node: ApiNode, actor: Actor, call: ApiCall) -> DecisionJson:
    """Check whether a token may perform an action, and return the decision with its reason."""
    query: Json = {key: value or "" for key, value in read_query(_CAN_QUERY, call).items()}
    return node.acl.can(**query, actor=actor).to_json()


@operation("GET /v1/acl/who", permission="read on acl", query=_WHO_QUERY)
def who_can(node: ApiNode, actor: Actor, call: ApiCall) -> ListJson[TokenDecisionJson]:
    """List the tokens that may perform an action, by name, each with the reason."""
    query: Json = {key: value or "" for key, value in read_query(_WHO_QUERY, call).items()}
    decisions = node.acl.who(**query, actor=actor)
    items: list[TokenDecisionJson] = [
        {"token": token, **decision.to_json()} for token, decision in decisions.items()
    ]
    return {"kind": "decision", "items": items}


@operation("GET /v1/keyring", permission="write on operator")
def get_keyring(node: ApiNode, actor: Actor) -> KeyRotationJson:
    """Return the progress of rotating the key that encrypts secrets."""
    return node.rotation.progress(actor=actor).to_json()


@operation(
    "POST /v1/keyring/rotate", permission="write on operator", retry=Retry.WITH_KEY, body=IGNORED
)
def rotate_keyring(node: ApiNode, actor: Actor, request_id: bytes | None) -> KeyRotationJson:
    """Start rotating the key that encrypts secrets, or return the rotation in progress."""
    return node.rotation.begin(request_id=request_id, actor=actor).to_json()
