"""What goes in and out of the API, as JSON schemas: for the document that describes it. Pure.

validation.py enforces the types of request bodies. The state and the catalogue check the values,
with better messages than a schema can give; a test compares the fields.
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
SPAN: Final[Schema] = {"type": "string", "pattern": "^[0-9]{1,6}[smhd]$"}
MAP: Final[Schema] = {"type": "object"}
TEXTS: Final[Schema] = {"type": "object", "additionalProperties": TEXT}


def titled(title: str, schema: Schema) -> Schema:
    """The same under a name, which is that of a type for who makes a client of the description."""
    return {**schema, "title": title}


def optional(schema: Schema) -> Schema:
    """The same, or null."""
    return {"anyOf": [schema, {"type": "null"}]}


def listed(schema: Schema) -> Schema:
    """A list of them."""
    return {"type": "array", "items": schema}


def items(schema: Schema) -> Schema:
    """All there are, in one answer."""
    return answer(kind=TEXT, items=listed(schema))


def one_of(*words: str) -> Schema:
    """One of these words."""
    return {**TEXT, "const": words[0]} if len(words) == 1 else {**TEXT, "enum": [*map(str, words)]}


def body(required: str = "", **fields: Schema) -> Schema:
    """What a write takes: these fields and no others. None of them in `required` may be null."""
    return {
        "type": "object",
        "properties": fields,
        "required": required.split(),
        "additionalProperties": False,
    }


def answer(**fields: Schema) -> Schema:
    """What comes back: all of these fields, and later releases may have more."""
    return {"type": "object", "properties": fields, "required": list(fields)}


def _document(kind: str, required: str = "", **fields: Schema) -> Schema:
    """A document as it is written. One that was read may be written again, so `meta` is allowed."""
    written = body(required, kind=one_of(kind), name=NAME, meta=ANY, **fields)
    return titled(f"{kind.title()}Document", written)


_RULE: Final = titled(
    "Rule",
    body(
        "resource name actions",
        resource=TEXT,
        name=TEXT,
        actions=listed(TEXT),
        effect=one_of("allow", "deny"),
    ),
)

# What is written, by kind.
DOCUMENTS: Final[Mapping[str, Schema]] = {
    "job": _document("job", "spec", spec=MAP, labels=optional(TEXTS)),
    "secret": _document(
        "secret", value=optional(TEXT), value_base64=optional(TEXT), metadata=optional(TEXTS)
    ),
    "setting": _document("setting", "value", value=ANY),
    "policy": _document("policy", "rules", rules=listed(_RULE)),
    "role": _document("role", "policies", policies=listed(TEXT)),
    "token": _document(
        "token",
        policies=optional(listed(TEXT)),
        roles=optional(listed(TEXT)),
        expires=optional({"anyOf": [TIME, SPAN, {"type": "integer"}]}),
        accessor=ANY,
    ),
    "ingress": _document(
        "ingress",
        "host job port",
        host=TEXT,
        path=TEXT,
        job=NAME,
        port={"type": "integer", "minimum": 1, "maximum": 65535},
        tls=FLAG,
    ),
    "node": _document(
        "node", "address", address=TEXT, labels=optional(TEXTS), resources=optional(MAP)
    ),
}
JOB_STATUS: Final = body("status", kind=one_of("job status"), name=NAME, meta=ANY, status=MAP)
REVERT: Final = titled(
    "Revert", body(kind=one_of("revert"), name=NAME, meta=ANY, version=optional(COUNT))
)
HEARTBEAT: Final = body(kind=one_of("heartbeat"), name=NAME, meta=ANY, ttl_s=optional(COUNT))
_SAMPLES: Final = listed(
    {**listed({"type": ["string", "number"]}), "minItems": 2, "maxItems": 2}  # time and value
)
METRICS: Final = titled(
    "MetricsDocument",
    body(
        "series",
        kind=one_of("metrics"),
        series=NAME,
        meta=ANY,
        labels=optional(TEXTS),
        samples=optional(_SAMPLES),
        start=optional({"anyOf": [TIME, {"type": "integer"}]}),
        step_s=optional(NUMBER),
        values=optional(listed(NUMBER)),
    ),
)
BATCH: Final[Schema] = {"anyOf": [METRICS, listed(METRICS)]}


def _operation(name: str, actions: str, *kinds: str, **more: Schema) -> Schema:
    """A document of one of these kinds, with what to do with it; each is called `name`, too."""

    def of(document: Schema) -> Schema:
        key = "series" if "series" in document["properties"] else "name"
        fields = {"action": one_of(*actions.split()), **document["properties"], **more}
        told = {"type": "object", "properties": fields, "required": ["action", "kind", key]}
        return titled(document["title"].replace("Document", name), told)

    return {"anyOf": [of(DOCUMENTS.get(kind, METRICS)) for kind in kinds]}


_HELD: Final = titled(
    "LockOperation",
    body(
        "action kind name expect",
        action=one_of("expect"),
        kind=one_of("lock"),
        name=NAME,
        expect={**COUNT, "description": "the fence of the lock"},
    ),
)
_WRITE: Final = _operation(
    "Operation",
    "put delete expect",
    *("job", "secret", "setting", "ingress", "node"),
    expect=optional(COUNT),
)
OPERATION: Final = {"anyOf": [*_WRITE["anyOf"], _HELD]}
CHECKED: Final = _operation("Check", "put delete", *DOCUMENTS, "metrics", expect=optional(COUNT))
NAMED: Final = titled(
    "Named",
    body("action kind name", action=one_of("get"), kind=one_of(*DOCUMENTS), name=NAME),
)


def _with(schema: Schema, **more: Schema) -> Schema:
    """The same answer, with fields that may be absent."""
    return {**schema, "properties": {**schema["properties"], **more}}


# What comes back.
WRITTEN: Final = titled("Written", answer(revision=COUNT))
MADE: Final = titled("FirstToken", answer(revision=COUNT, accessor=TEXT, token=TEXT))
PUT_TOKEN: Final = titled("TokenWritten", _with(answer(revision=COUNT, accessor=TEXT), token=TEXT))
META: Final = _with(
    titled("Meta", answer(revision=COUNT)),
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
    "description": "Server-sent events with JSON. `put` and `delete`: `cursor`, `revision`, "
    "`action`, `kind`, `name`, and as `value` the document. `bookmark`: everything up to its "
    "`cursor` was told, by a node that may be `age_s` seconds behind. `rows`: each row "
    "follows as a `put`, then a `bookmark`. `end`: a problem. `prefix` is a collection and the "
    "begin of a name, as in jobs/web.",
}
ROTATION: Final = titled("KeyRotation", answer(secrets=COUNT, left=COUNT, done=FLAG))
SERIES: Final = _with(
    titled("Series", answer(kind=one_of("metrics"), series=NAME, labels=TEXTS, meta=MAP)),
    samples=_SAMPLES,
)
PROBLEM: Final = {
    "title": "Problem",
    **_with(
        answer(type=TEXT, title=TEXT, status=COUNT, detail=TEXT, reason=TEXT, exit_code=COUNT),
        hint=TEXT,
    ),
    "description": "RFC 9457. `reason` and `exit_code` are for programs, `hint` says what to do.",
}
REFUSAL: Final = titled(
    "Refusal",
    {**answer(operation=COUNT, reason=TEXT, detail=TEXT), "description": "A problem"},
)


def shown(kind: str) -> Schema:
    """A document as it is read: what was written, and what the cluster knows."""
    fields, required = (DOCUMENTS[kind][part] for part in ("properties", "required"))
    always = ["kind", "name", "meta", *required]
    told = {"type": "object", "properties": {**fields, "meta": META}, "required": always}
    return titled(kind.title(), told)


def page(item: Schema) -> Schema:
    """One page of a list; `next` is the `after` of the following one."""
    told = _with(answer(kind=TEXT, items=listed(item), next=optional(TEXT)), total=COUNT)
    return titled(f"{item['title']}Page", told) if "title" in item else told


_SWITCH: Final = titled("Switch", one_of("0", "1"))

# Parameters of queries: what they are, and their schema.
QUERY: Final[Mapping[str, tuple[str, Schema]]] = {
    "action": ("what is asked for, as in write", TEXT),
    "after": ("the `next` of the page before", TEXT),
    "aggregate": ("what one step shows of its samples: mean, min, max, last ...", TEXT),
    "archive_name": ("what the operator calls the file", TEXT),
    "before": ("the last ones in front of this name, instead of the first ones", TEXT),
    "at_ms": (
        "the state at this audit log time, in milliseconds since 1970",
        {"type": "integer", "minimum": 1},
    ),
    "before_revision": ("the state just before this revision", {"type": "integer", "minimum": 1}),
    "changed_since": ("only what was written at this time or later", TEXT),
    "confirm_cluster": ("the cluster that is replaced", TEXT),
    "consistency": (
        "stale: this node's copy, also without a quorum",
        titled("Consistency", one_of("linearizable", "stale")),
    ),
    "contains": ("only records with this text in who it was, what was done or the result", TEXT),
    "dest": ("the name of a destination; without it all", TEXT),
    "dry_run": ("1: tell, change nothing", _SWITCH),
    "expect_sha256": ("the digest that the archive must have", TEXT),
    "ignore_running": ("1: do not flush, and do not prefer this cluster's timeline", _SWITCH),
    "key": ("of one row", TEXT),
    "label.KEY": (  # as OpenAPI has it: each property of an object is a parameter of its own
        "only what has that label; a parameter for each, as in label.team=shop",
        {**TEXTS, "propertyNames": {"pattern": r"^label\.."}},
    ),
    "lease": ("the one by which it is held", TEXT),
    "lacks_copies": ("1: only jobs whose status has fewer `running` than `replicas`", _SWITCH),
    "limit": ("items of one page", {"type": "integer", "minimum": 1}),
    "name": ("of the row that is asked about", TEXT),
    "newest": ("1: also the newest verified one", _SWITCH),
    "versions": ("1: of former versions that a bucket keeps", _SWITCH),
    "now": ("1: at once, while the holder may still believe in it", _SWITCH),
    "paused": ("1: no backups, expiry and the like until resumed", _SWITCH),
    "plan": ("the restore_id that a dry run showed here: only that plan is executed", TEXT),
    "prefix": ("only names that begin so", TEXT),
    "present_epoch": (
        "what a dry run showed: refused when somebody else has restored since",
        {"type": "integer", "minimum": 1},
    ),
    "resource": ("the kind that is asked about, as in job", TEXT),
    "revisions": ("of rows, as in 17,42", TEXT),
    "revoke": ("1: its certificates, too, let nobody in any more", _SWITCH),
    "revoke_tokens": ("1: no token of the archive opens anything", _SWITCH),
    "rights": ("1: only what was done to rights, and restores", _SWITCH),
    "rows": ("1: first all rows, unless `since` makes that needless", _SWITCH),
    "selector": ("only what has such labels, as in team in (shop, web),tier!=db", TEXT),
    "since": ("a time, or for a watch a cursor", TEXT),
    "snapshot_only": ("1: a snapshot as it was saved, without later changes", _SWITCH),
    "step_s": ("one sample for so many seconds", {"type": "integer", "minimum": 1}),
    "timeline": ("the id of a timeline, or the name of one of its snapshots", TEXT),
    "token": ("the name of a token", TEXT),
    "until": ("a time, not included", TEXT),
    "version": ("a former version, by its number", {"type": "integer", "minimum": 1}),
    "unencrypted": ("1: the archive is not encrypted", _SWITCH),
    "with_key": ("1: include the key of this one archive in X-Heroctl-Snapshot", _SWITCH),
    "without": ("sections that do not come back, as in metrics,ext-notes", TEXT),
    "upload": ("1: also store it at all destinations; needs `write` on `backup`", _SWITCH),
}
