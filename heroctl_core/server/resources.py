"""What the routes of resources do: documents to calls of the catalogue, and answers back.

Each function takes the node, the actor and the call, and returns a Reply or the Command of a write,
or raises one of our errors. Rights are checked by the catalogue.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, Final, Protocol

from .. import limits
from ..catalogue.access_control.acl import ANONYMOUS
from ..catalogue.access_control.authorization import Actor
from ..catalogue.reads import Fields
from ..catalogue.resources.base import Listed, Resource
from ..catalogue.resources.jobs import lacks_copies
from ..catalogue.resources.versions import Versioned
from ..state.commands import Command
from ..state.points import Sample
from . import documents
from .node_interface import Node
from .route import Function
from .wire import Call, Reply, encode

PAGE_ITEMS: Final = 1000
PAGE_BYTES: Final = 4 * limits.MIB  # a page waits in memory for slow readers
_VERSION_MAX: Final = 10**12
_SAMPLES_PER_WRITE: Final = 4000  # they fit well into an entry of the log
_STEP_S: Final = 7 * 24 * 3600


class _Written(documents.Shown, Protocol):
    @property
    def revision(self) -> int: ...


def _written(written: _Written) -> Reply:
    return Reply(written.to_json(), revision=written.revision)


def lists(kind: str, of: Callable[[Node], Listed[Any]]) -> Function:
    def run(node: Node, actor: Actor, call: Call) -> Reply:
        """One page, by name, of what the caller may see. `total`: how many there are in all, absent
        where that would take a look at each."""
        limit, place = call.number("limit", most=PAGE_ITEMS) or PAGE_ITEMS, of(node)
        prefix = call.query.get("prefix", "")
        before, fits = call.query.get("before"), _fits(call)
        asked: dict[str, Any] = {
            "labels": call.selector,
            "limit": limit,
            "after": call.query.get("after"),
            "consistency": call.consistency,
            "actor": actor,
        }
        if before is None and fits is None:
            items = place.list(prefix, **asked)
        else:
            items = place.page(prefix, **asked, before=before, fits=fits)
        total = None
        if (
            not call.selector
            and fits is None
            and place.keyed_by_name
            and actor.sees_all(place.right)
        ):
            total = node.view(consistency="stale").count(place.table, place.prefix + prefix)
        most = limit if before is None else len(items) or 1  # behind these there are others
        return Reply(page(kind, items, most, total), stale=call.is_stale)

    return run


def _fits(call: Call) -> Callable[[Fields], bool] | None:
    """What else a row must be than its name and its labels."""
    wanted: list[Callable[[Fields], bool]] = []
    if call.flag("lacks_copies"):
        wanted.append(lacks_copies)
    if (since := call.query.get("changed_since")) is not None:
        since_ms = documents.time_ms("changed_since", since)
        wanted.append(lambda fields: fields["modified_ms"] >= since_ms)
    return (lambda fields: all(fits(fields) for fits in wanted)) if wanted else None


def page(kind: str, items: Sequence[Any], limit: int, total: int | None = None) -> bytes:
    """As many of the items as an answer may have, and behind which name the next page begins."""
    shown: list[bytes] = []
    size = 0
    for item in items:
        shown.append(documents.encode_document(documents.document(item)))
        size += len(shown[-1])
        if size >= PAGE_BYTES:
            break
    is_last = len(shown) == len(items) < limit
    following = None if is_last else items[len(shown) - 1].name
    in_all = b"" if total is None else b',"total":%b' % encode(total)
    told = encode(kind), b",".join(shown), encode(following), in_all
    return b'{"kind":%b,"items":[%b],"next":%b%b}' % told


def gets(of: Callable[[Node], Listed[Any]]) -> Function:
    def run(node: Node, actor: Actor, call: Call) -> Reply:
        """The document of that name."""
        found = of(node).get(call.names["name"], consistency=call.consistency, actor=actor)
        return _shown(found, call)

    return run


def gets_version(of: Callable[[Node], Versioned[Any]]) -> Function:
    def run(node: Node, actor: Actor, call: Call) -> Reply:
        """The document of that name, as it is or as it was in a former version."""
        found = of(node).get(
            call.names["name"],
            version=call.number("version", most=_VERSION_MAX),
            consistency=call.consistency,
            actor=actor,
        )
        return _shown(found, call)

    return run


def _shown(found: documents.Shown, call: Call) -> Reply:
    """The document, with its revision as tag – but not with the status of a job or the state of a
    node, which change without it: who has the tag would hear that nothing is new."""
    shown = documents.document(found)
    meta, body = shown["meta"], documents.encode_document(shown)
    is_whole = meta.keys().isdisjoint(("state", "status"))
    return Reply(body, stale=call.is_stale, revision=meta["revision"] if is_whole else None)


def reverts(of: Callable[[Node], Versioned[Any]]) -> Function:
    def run(node: Node, actor: Actor, call: Call) -> Reply:
        """Writes a former version again, as a new one."""
        to = documents.fields(call, "revert", "version").get("version")
        return _written(of(node).revert(call.names["name"], to=to, **_stamp(actor, call)))

    return run


def deletes(of: Callable[[Node], Resource[Any]]) -> Function:
    def run(node: Node, actor: Actor, call: Call) -> Reply:
        """Deletes the one of that name."""
        return _written(of(node).delete(call.names["name"], **_stamp(actor, call)))

    return run


def drops(of: Callable[[Node], Resource[Any]]) -> Function:
    """As `deletes`, for kinds whose deletion needs nothing but its command."""

    def run(node: Node, _: Actor, call: Call) -> Command:
        """Deletes the one of that name."""
        return of(node).delete_command(call.names["name"], expect=call.expect)

    return run


def _stamp(actor: Actor, call: Call) -> dict[str, Any]:
    """What every write of one row takes."""
    return {"expect": call.expect, "request_id": call.request_id, "actor": actor}


def put_job(node: Node, _: Actor, call: Call) -> Command:
    """Writes a job."""
    body = documents.fields(call, "job", "labels spec")
    spec = documents.required(body, "job", "spec")
    name, labels = call.names["name"], body.get("labels")
    return node.jobs.put_command(name, spec, labels=labels, expect=call.expect)


def put_job_status(node: Node, _: Actor, call: Call) -> Command:
    """Writes what was observed of a job."""
    body = documents.fields(call, "job status", "status")
    status = documents.required(body, "job status", "status")
    return node.jobs.status_command(call.names["name"], status)


def put_secret(node: Node, actor: Actor, call: Call) -> Command:
    """Seals and writes a secret."""
    body = documents.fields(call, "secret", "value value_base64 metadata")
    name = call.names["name"]
    value, metadata = documents.secret_value(name, body), body.get("metadata")
    return node.secrets.put_command(name, value, metadata=metadata, expect=call.expect, actor=actor)


def put_setting(node: Node, _: Actor, call: Call) -> Command:
    """Writes a setting."""
    body = documents.fields(call, "setting", "value")
    if "value" not in body:  # null is one, too
        documents.required(body, "setting", "value")
    return node.settings.put_command(call.names["name"], body["value"], expect=call.expect)


def put_policy(node: Node, actor: Actor, call: Call) -> Reply:
    """Writes a policy."""
    body = documents.fields(call, "policy", "rules")
    rules = documents.required(body, "policy", "rules")
    written = node.acl.put_policy(call.names["name"], rules, **_stamp(actor, call)).to_json()
    if call.names["name"] == ANONYMOUS:
        written["warnings"] = list(node.acl.warnings())
    return Reply(written)


def put_role(node: Node, actor: Actor, call: Call) -> Reply:
    """Writes a role."""
    body = documents.fields(call, "role", "policies")
    policies = documents.required(body, "role", "policies")
    return _written(node.acl.roles.put(call.names["name"], policies, **_stamp(actor, call)))


def put_token(node: Node, actor: Actor, call: Call) -> Reply:
    """Makes a token, whose text is in this answer only, or changes the one of that name."""
    body = documents.fields(call, "token", "policies roles expires accessor")
    held = {field: body[field] for field in ("policies", "roles") if body.get(field) is not None}
    if not held:
        documents.required(body, "token", "policies")
    expires = body.get("expires")
    expires_ms = None if expires is None else documents.expiry_ms(expires, node.acl.time_ms())
    return _written(
        node.acl.put_token(call.names["name"], **held, expires_ms=expires_ms, **_stamp(actor, call))
    )


def bootstrap(node: Node, actor: Actor, _: Call) -> Reply:
    """Makes the first token."""
    return _written(node.acl.bootstrap(actor=actor))


def reset(node: Node, actor: Actor, _: Call) -> Reply:
    """Revokes all tokens and makes a new first one."""
    return _written(node.acl.reset(actor=actor))


def can(node: Node, actor: Actor, call: Call) -> Reply:
    """What is decided when a token asks for something, and why."""
    asked = {field: call.query.get(field, "") for field in ("token", "action", "resource", "name")}
    decision = node.acl.can(**asked, consistency=call.consistency, actor=actor)
    return Reply(decision.to_json(), stale=call.is_stale)


def who(node: Node, actor: Actor, call: Call) -> Reply:
    """The tokens that may do something, by name, and why."""
    asked = {field: call.query.get(field, "") for field in ("action", "resource", "name")}
    found = node.acl.who(**asked, consistency=call.consistency, actor=actor)
    items = [{"token": token, **decision.to_json()} for token, decision in found.items()]
    return Reply({"kind": "decision", "items": items}, stale=call.is_stale)


def put_ingress(node: Node, _: Actor, call: Call) -> Command:
    """Writes an ingress route."""
    body = documents.fields(call, "ingress", "host path job port tls")
    for field in ("host", "job", "port"):
        documents.required(body, "ingress", field)
    spec = {key: body[key] for key in ("host", "path", "job", "port", "tls") if key in body}
    return node.ingress.put_command(call.names["name"], **spec, expect=call.expect)


def put_node(node: Node, _: Actor, call: Call) -> Command:
    """Writes a catalogued node."""
    spec = documents.node_spec(call)
    return node.nodes.put_command(call.names["name"], **spec, expect=call.expect)


def heartbeat(node: Node, actor: Actor, call: Call) -> Reply:
    """Says that a catalogued node lives."""
    ttl_s = documents.fields(call, "heartbeat", "ttl_s").get("ttl_s")
    node.nodes.heartbeat(call.names["name"], ttl_s=ttl_s, actor=actor)
    return Reply({"state": "ready"})


def list_series(node: Node, actor: Actor, call: Call) -> Reply:
    """All series with their newest values; there are few enough for one answer."""
    found = node.metrics.list(
        call.query.get("prefix", ""), consistency=call.consistency, actor=actor
    )
    shown = [documents.series(each, with_samples=False) for each in found]
    return Reply({"kind": "metrics", "items": shown, "next": None}, stale=call.is_stale)


def get_samples(node: Node, actor: Actor, call: Call) -> Reply:
    """The samples of a series, by labels. `label.KEY=VALUE`, `selector`, `since` and `until`
    narrow them; `step_s` and `aggregate` make few of many."""
    since, until = call.query.get("since"), call.query.get("until")
    step_s = call.number("step_s", most=_STEP_S)
    found = node.metrics.get(
        call.names["name"],
        labels=call.selector,
        start_ms=0 if since is None else documents.time_ms("since", since),
        end_ms=None if until is None else documents.time_ms("until", until),
        step_ms=None if step_s is None else step_s * 1000,
        aggregate=call.query.get("aggregate", "mean"),
        consistency=call.consistency,
        actor=actor,
    )
    shown = [documents.series(each, with_samples=True) for each in found]
    return Reply({"kind": "metrics", "items": shown, "next": None}, stale=call.is_stale)


def append_samples(node: Node, actor: Actor, call: Call) -> Reply:
    """Adds the samples of one document, or of a list of them in one write. May be repeated: a
    sample of the same time takes the new value."""
    if isinstance(call.body, list):
        batch = [_batch(call._replace(body=each)) for each in call.body]
        count = sum(len(samples) for _, _, samples in batch)
        written = node.metrics.append_all(batch, request_id=call.request_id, actor=actor)
        return Reply({**written.to_json(), "samples": count})
    name, labels, samples = _batch(call)
    revision = None
    for first in range(0, max(len(samples), 1), _SAMPLES_PER_WRITE):
        part = samples[first : first + _SAMPLES_PER_WRITE]
        revision = node.metrics.append(name, part, labels=labels, actor=actor).revision
    return Reply({"revision": revision, "samples": len(samples)})


def delete_series(node: Node, actor: Actor, call: Call) -> Reply:
    """Drops the series of that name; `label.KEY=VALUE` narrows them."""
    written = node.metrics.delete(
        call.names["name"],
        labels=call.labels,
        request_id=call.request_id,
        actor=actor,
    )
    return Reply(written.to_json())


def _batch(call: Call) -> tuple[str, Any, list[Sample]]:
    """Series, labels and samples of a document."""
    body = documents.fields(call, "metrics", "labels start step_s values samples", key="series")
    name = documents.required(body, "metrics", "series")
    return name, body.get("labels"), documents.samples(body)
