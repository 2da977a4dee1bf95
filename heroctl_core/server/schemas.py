"""JSON schemas of the API's requests and responses, as published in the OpenAPI document.

validation.py enforces the types of request bodies. The state machine and the catalogue check the
values, with better messages than a schema can give. A test compares the fields.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

from .. import limits

Schema = Mapping[str, Any]

ANY: Final[Schema] = {}
TEXT: Final[Schema] = {"type": "string"}
NAME: Final[Schema] = {"type": "string", "minLength": 1, "maxLength": limits.NAME_BYTES}
NUMBER: Final[Schema] = {"type": "number"}
COUNT: Final[Schema] = {"type": "integer", "minimum": 0}
FLAG: Final[Schema] = {"type": "boolean"}
TIME: Final[Schema] = {"type": "string", "format": "date-time"}
DURATION: Final[Schema] = {"type": "string", "pattern": "^[0-9]{1,6}[smhd]$"}
MAP: Final[Schema] = {"type": "object"}
TEXT_MAP: Final[Schema] = {"type": "object", "additionalProperties": TEXT}


def add_title(title: str, schema: Schema) -> Schema:
    """Return `schema` with a title, which becomes a type name in generated clients."""
    return {**schema, "title": title}


def make_nullable(schema: Schema) -> Schema:
    """Return a schema that allows either `schema` or null."""
    return {"anyOf": [schema, {"type": "null"}]}


def make_array(schema: Schema) -> Schema:
    """Return the schema of an array whose items match `schema`."""
    return {"type": "array", "items": schema}


def make_list_response(schema: Schema) -> Schema:
    """Return the schema of a response that lists all items without pagination."""
    return make_response(kind=TEXT, items=make_array(schema))


def make_enum(*words: str) -> Schema:
    """Return the schema of a string that must be one of `words`."""
    return {**TEXT, "const": words[0]} if len(words) == 1 else {**TEXT, "enum": [*map(str, words)]}


def make_request_body(required: str = "", **fields: Schema) -> Schema:
    """Return the schema of a request body that allows only `fields`.

    `required` is a space-separated list of the fields that must be present and not null.
    """
    return {
        "type": "object",
        "properties": fields,
        "required": required.split(),
        "additionalProperties": False,
    }


def make_response(**fields: Schema) -> Schema:
    """Return the schema of a response that has all `fields`. Later releases may add more."""
    return {"type": "object", "properties": fields, "required": list(fields)}


def _make_write_schema(kind: str, required: str = "", **fields: Schema) -> Schema:
    """Return the schema for writing a document. It allows `meta`, so reads can be written back."""
    written = make_request_body(required, kind=make_enum(kind), name=NAME, meta=ANY, **fields)
    return add_title(f"{kind.title()}Document", written)


_RULE: Final = add_title(
    "Rule",
    make_request_body(
        "resource name actions",
        resource=TEXT,
        name=TEXT,
        actions=make_array(TEXT),
        effect=make_enum("allow", "deny"),
    ),
)

# The schema for writing each kind of document.
DOCUMENTS: Final[Mapping[str, Schema]] = {
    "job": _make_write_schema("job", "spec", spec=MAP, labels=make_nullable(TEXT_MAP)),
    "secret": _make_write_schema(
        "secret",
        value=make_nullable(TEXT),
        value_base64=make_nullable(TEXT),
        metadata=make_nullable(TEXT_MAP),
    ),
    "setting": _make_write_schema("setting", "value", value=ANY),
    "policy": _make_write_schema("policy", "rules", rules=make_array(_RULE)),
    "role": _make_write_schema("role", "policies", policies=make_array(TEXT)),
    "token": _make_write_schema(
        "token",
        policies=make_nullable(make_array(TEXT)),
        roles=make_nullable(make_array(TEXT)),
        expires=make_nullable({"anyOf": [TIME, DURATION, {"type": "integer"}]}),
        accessor=ANY,
    ),
    "ingress": _make_write_schema(
        "ingress",
        "host job port",
        host=TEXT,
        path=TEXT,
        job=NAME,
        port={"type": "integer", "minimum": 1, "maximum": 65535},
        tls=FLAG,
    ),
    "node": _make_write_schema(
        "node",
        "address",
        address=TEXT,
        labels=make_nullable(TEXT_MAP),
        resources=make_nullable(MAP),
    ),
}
JOB_STATUS: Final = make_request_body(
    "status", kind=make_enum("job status"), name=NAME, meta=ANY, status=MAP
)
REVERT: Final = add_title(
    "Revert",
    make_request_body(kind=make_enum("revert"), name=NAME, meta=ANY, version=make_nullable(COUNT)),
)
HEARTBEAT: Final = make_request_body(
    kind=make_enum("heartbeat"), name=NAME, meta=ANY, ttl_s=make_nullable(COUNT)
)
_SAMPLES: Final = make_array(
    # Each sample is [time, value].
    {**make_array({"type": ["string", "number"]}), "minItems": 2, "maxItems": 2}
)
METRICS: Final = add_title(
    "MetricsDocument",
    make_request_body(
        "series",
        kind=make_enum("metrics"),
        series=NAME,
        meta=ANY,
        labels=make_nullable(TEXT_MAP),
        samples=make_nullable(_SAMPLES),
        start=make_nullable({"anyOf": [TIME, {"type": "integer"}]}),
        step_s=make_nullable(NUMBER),
        values=make_nullable(make_array(NUMBER)),
    ),
)
BATCH: Final[Schema] = {"anyOf": [METRICS, make_array(METRICS)]}


def _make_operation_schema(name: str, actions: str, *kinds: str, **extra_fields: Schema) -> Schema:
    """Return the schema of a batch operation: a document of one of `kinds` with an action.

    `name` replaces "Document" in the title of each alternative.
    """

    def build_alternative(document: Schema) -> Schema:
        key = "series" if "series" in document["properties"] else "name"
        fields = {"action": make_enum(*actions.split()), **document["properties"], **extra_fields}
        schema = {"type": "object", "properties": fields, "required": ["action", "kind", key]}
        return add_title(document["title"].replace("Document", name), schema)

    return {"anyOf": [build_alternative(DOCUMENTS.get(kind, METRICS)) for kind in kinds]}


_LOCK_OPERATION: Final = add_title(
    "LockOperation",
    make_request_body(
        "action kind name expect",
        action=make_enum("expect"),
        kind=make_enum("lock"),
        name=NAME,
        expect={**COUNT, "description": "the fencing token of the lock"},
    ),
)
_WRITE_OPERATION: Final = _make_operation_schema(
    "Operation",
    "put delete expect",
    *("job", "secret", "setting", "ingress", "node"),
    expect=make_nullable(COUNT),
)
OPERATION: Final = {"anyOf": [*_WRITE_OPERATION["anyOf"], _LOCK_OPERATION]}
CHECK_OPERATION: Final = _make_operation_schema(
    "Check", "put delete", *DOCUMENTS, "metrics", expect=make_nullable(COUNT)
)
READ_OPERATION: Final = add_title(
    "Named",
    make_request_body(
        "action kind name", action=make_enum("get"), kind=make_enum(*DOCUMENTS), name=NAME
    ),
)


def _add_optional_fields(schema: Schema, **extra_fields: Schema) -> Schema:
    """Return a response schema extended with optional fields."""
    return {**schema, "properties": {**schema["properties"], **extra_fields}}


# Response schemas.
WRITTEN: Final = add_title("Written", make_response(revision=COUNT))
FIRST_TOKEN: Final = add_title(
    "FirstToken", make_response(revision=COUNT, accessor=TEXT, token=TEXT)
)
PUT_TOKEN: Final = add_title(
    "TokenWritten", _add_optional_fields(make_response(revision=COUNT, accessor=TEXT), token=TEXT)
)
META: Final = _add_optional_fields(
    add_title("Meta", make_response(revision=COUNT)),
    version=COUNT,
    status=MAP,
    state=TEXT,
    ttl_s=COUNT,
    problem=TEXT,
    by=TEXT,
    changes=MAP,
    **{f"{what}_at": TIME for what in ("created", "modified", "status", "state", "seen")},
)
EVENTS: Final = {
    **TEXT,
    "description": "Server-sent events with JSON data. `put` and `delete` events have `cursor`, "
    "`revision`, `action`, `kind`, `name`, and the document as `value`. A `bookmark` event "
    "confirms that all changes up to its `cursor` have been sent, by a node that may be `age_s` "
    "seconds behind. A `rows` event is followed by a `put` for each row and then a `bookmark`. "
    "An `end` event carries a problem document. `prefix` is a collection followed by a name "
    "prefix, such as jobs/web.",
}
ROTATION: Final = add_title("KeyRotation", make_response(secrets=COUNT, left=COUNT, done=FLAG))
SERIES: Final = _add_optional_fields(
    add_title(
        "Series", make_response(kind=make_enum("metrics"), series=NAME, labels=TEXT_MAP, meta=MAP)
    ),
    samples=_SAMPLES,
)
PROBLEM: Final = {
    "title": "Problem",
    **_add_optional_fields(
        make_response(
            type=TEXT, title=TEXT, status=COUNT, detail=TEXT, reason=TEXT, exit_code=COUNT
        ),
        hint=TEXT,
    ),
    "description": "RFC 9457. `reason` and `exit_code` are for programs; `hint` suggests a fix.",
}
REFUSAL: Final = add_title(
    "Refusal",
    {
        **make_response(operation=COUNT, reason=TEXT, detail=TEXT),
        "description": "The error of one operation",
    },
)


def make_read_schema(kind: str) -> Schema:
    """Return the schema of a document as it is read, including its `meta` field."""
    fields, required = (DOCUMENTS[kind][part] for part in ("properties", "required"))
    always = ["kind", "name", "meta", *required]
    schema = {"type": "object", "properties": {**fields, "meta": META}, "required": always}
    return add_title(kind.title(), schema)


def make_page_response(item: Schema) -> Schema:
    """Return the schema of one page of a list. `next` is the `after` value for the next page."""
    schema = _add_optional_fields(
        make_response(kind=TEXT, items=make_array(item), next=make_nullable(TEXT)), total=COUNT
    )
    return add_title(f"{item['title']}Page", schema) if "title" in item else schema


_SWITCH: Final = add_title("Switch", make_enum("0", "1"))

# The description and schema of each query parameter.
QUERY: Final[Mapping[str, tuple[str, Schema]]] = {
    "action": ("the action to check, such as write", TEXT),
    "after": ("continue after this position, which is `next` of the previous page", TEXT),
    "aggregate": (
        "the function that combines the samples of a step: mean, min, max, last ...",
        TEXT,
    ),
    "archive_name": ("the file name to show for the uploaded archive", TEXT),
    "before": ("return the last items before this name instead of the first items", TEXT),
    "at_ms": (
        "the state at this audit log time, in milliseconds since 1970",
        {"type": "integer", "minimum": 1},
    ),
    "before_revision": ("the state just before this revision", {"type": "integer", "minimum": 1}),
    "changed_since": ("only resources modified at or after this time", TEXT),
    "confirm_cluster": ("the cluster whose state is replaced, as a confirmation", TEXT),
    "consistency": (
        "stale: read this node's local state, which also works without a quorum",
        add_title("Consistency", make_enum("linearizable", "stale")),
    ),
    "contains": ("only records whose actor, action or result contains this text", TEXT),
    "dest": ("the name of a backup destination; the default is all destinations", TEXT),
    "dry_run": ("1: report what would happen without changing anything", _SWITCH),
    "expect_sha256": ("the SHA-256 digest that the archive must have", TEXT),
    "ignore_running": ("1: do not flush, and do not prefer this cluster's timeline", _SWITCH),
    "key": ("the key of a single row to return", TEXT),
    "label.KEY": (  # In OpenAPI, each property of an object is a separate parameter.
        "only resources with this label; use one parameter per label, such as label.team=shop",
        {**TEXT_MAP, "propertyNames": {"pattern": r"^label\.."}},
    ),
    "lease": ("the id of the lease that holds the lock", TEXT),
    "lacks_copies": ("1: only jobs whose status has fewer `running` than `replicas`", _SWITCH),
    "limit": ("the maximum number of items per page", {"type": "integer", "minimum": 1}),
    "name": ("the name of the resource to check", TEXT),
    "newest": ("1: allow deleting the newest verified archive", _SWITCH),
    "versions": ("1: plan for the noncurrent object versions that a bucket keeps", _SWITCH),
    "now": ("1: free the lock immediately, although its holder may still be using it", _SWITCH),
    "paused": ("1: pause backups, expiry and other background work until resumed", _SWITCH),
    "plan": ("the restore_id from a dry run on this node; only that plan is executed", TEXT),
    "prefix": ("only names that start with this prefix", TEXT),
    "present_epoch": (
        "the epoch from a dry run; the restore is refused if another one has happened since",
        {"type": "integer", "minimum": 1},
    ),
    "resource": ("the kind of resource to check, such as job", TEXT),
    "revisions": ("comma-separated revisions, such as 17,42", TEXT),
    "revoke": ("1: also revoke the member's certificates", _SWITCH),
    "revoke_tokens": ("1: revoke all tokens that the archive contains", _SWITCH),
    "rights": ("1: only permission changes and restores", _SWITCH),
    "rows": ("1: send all rows first, unless the watch can resume from `since`", _SWITCH),
    "selector": ("a label selector, such as team in (shop, web),tier!=db", TEXT),
    "since": ("the start time, or for a watch the cursor to resume from", TEXT),
    "snapshot_only": ("1: a snapshot as it was saved, without later changes", _SWITCH),
    "step_s": ("return one sample per this many seconds", {"type": "integer", "minimum": 1}),
    "timeline": ("the id of a timeline, or the name of one of its snapshots", TEXT),
    "token": ("the name of the token to check", TEXT),
    "until": ("the end time, exclusive", TEXT),
    "version": ("the number of an earlier version", {"type": "integer", "minimum": 1}),
    "unencrypted": ("1: the archive is not encrypted", _SWITCH),
    "with_key": ("1: include the key of this one archive in X-Heroctl-Snapshot", _SWITCH),
    "without": ("sections to leave out of the restore, such as metrics,ext-notes", TEXT),
    "upload": (
        "1: also store the snapshot at all destinations; needs `write` on `backup`",
        _SWITCH,
    ),
}
