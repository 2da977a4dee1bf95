"""Routes that take a list of operations, each of which is a document with an action.

`POST /v1/transaction` applies the operations as one write. `POST /v1/check` reports which of them
the cluster would reject, without writing. `POST /v1/read` returns the rows that they name.

A check applies the operations in order to a copy of the affected rows. It uses the same functions
as a real write, so that no rule is implemented twice.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from concurrent.futures import Future
from functools import cache
from itertools import chain
from operator import itemgetter
from typing import Annotated, Any, Final, NamedTuple, TypeVar, cast

from .. import limits
from ..base.codec import unpack
from ..base.formatting import describe_type
from ..base.interpreter import yield_gil
from ..base.kinds import DOCUMENT_KINDS, TRANSACTIONAL_KINDS
from ..base.redaction import is_plain_word
from ..base.threads.cancellation import iter_cancellable, raise_if_cancelled
from ..crypto.sealed import Keyring
from ..errors import ArchiveError, CommandRejected, HeroctlError, NodeFault
from ..raft.interface import AdminOperation, Member, NodeHeartbeats, RaftStatus, Renewal, Waiter
from ..responses.common import ProblemJson, RefusalJson
from ..responses.resources import CheckJson, ReadJson, RowDocumentJson
from ..services.access_control.authorization import Actor
from ..services.accessors import CatalogueParts
from ..services.catalogue import Catalogue
from ..services.extensions.call_queue import has_call
from ..services.payloads import build_transaction
from ..services.resources.base import Resource
from ..services.values import invalid_input
from ..services.writes import unwrap_outcome
from ..state.commands import Command, Expectation
from ..state.extensions import is_application_table
from ..state.machine import StateMachine
from ..state.outcome import Outcome, Stamp
from ..state.view import Row, View
from . import documents, pages, row_operations, series, wire
from .declaration import operation
from .node_interface import ApiNode
from .query import Consistency
from .resource_routes import get_service
from .resources import DOCUMENTS, PUT_ROUTES
from .route import Retry
from .schemas import NAME, Json, Schema, any_of, choice, closed, get_fields
from .validation import SchemaValidator, compile_schema
from .wire import ApiCall, ApiReply

T = TypeVar("T")

_TRANSACTION_KINDS: Final = tuple(kind for kind in PUT_ROUTES if kind in TRANSACTIONAL_KINDS)
_CHECK_KINDS: Final = (*PUT_ROUTES, "metrics")


def _build_operation_schema(kind: str, title: str, *actions: str) -> Schema:
    body = series.DOCUMENT.json if kind == "metrics" else PUT_ROUTES[kind].body
    key = "series" if kind == "metrics" else "name"
    required = {"action": choice(*actions), "kind": choice(kind), key: NAME}
    fields = {**get_fields(body, optional=True), **required, "expect?": int | None}
    return Schema(fields, title=kind.title() + title)


_FENCE: Final = Schema(int, description="the fencing token of the lock")
_LOCK: Final = {"action": choice("expect"), "kind": choice("lock"), "name": NAME, "expect": _FENCE}
_WRITES: Final = [
    *(
        _build_operation_schema(k, "Operation", "put", "delete", "expect")
        for k in _TRANSACTION_KINDS
    ),
    closed(_LOCK, title="LockOperation"),
]
_CHECKS: Final = [_build_operation_schema(k, "Check", "put", "delete") for k in _CHECK_KINDS]
_READ: Final = closed(
    {"action": choice("get"), "kind": any_of(choice(*DOCUMENTS), row_operations.KIND), "name": str},
    title="Named",
)
_Document = Annotated[Json, any_of(*DOCUMENTS.values(), RowDocumentJson)]
_Writes = list[Annotated[Json, any_of(*_WRITES, row_operations.CALL, row_operations.PUT)]]
_Checks = list[Annotated[Json, any_of(*_CHECKS, row_operations.PUT)]]
_Reads = list[Annotated[Json, _READ]]


@cache
def _build_validators_by_kind() -> dict[str, SchemaValidator]:
    validators = (compile_schema(schema.json) for schema in (*_WRITES, *_CHECKS))
    return {validator.kind: validator for validator in validators if validator is not None}


class BatchOperation(NamedTuple):
    """One operation of a batch. `call` is the request that its kind's own route would receive."""

    number: int  # The position in the batch, starting at 1.
    action: str
    kind: str
    call: ApiCall

    @property
    def name(self) -> str:
        """The name of the row that the operation refers to."""
        return self.call.names["name"]

    @property
    def is_row(self) -> bool:
        return is_application_table(self.kind)

    def check_field_types(self) -> None:
        """Raise CommandRejected if a field's type does not match the schema of its kind."""
        _build_validators_by_kind()[self.kind].check(
            {**self.call.body, "expect": self.call.expect}, self.name
        )


def parse_operations(
    entries: list[Json], request_kind: str, actions: str, kinds: Iterable[str], limit: int
) -> Iterator[BatchOperation]:
    """Yield the operations of a body: at most `limit`, each with one of these actions and kinds.

    The kind of an extension's rows is always allowed.
    """
    if len(entries) > limit:
        raise CommandRejected(
            "too_large", f"the {request_kind} has {len(entries)} operations, the limit is {limit}"
        )
    for number, entry in enumerate(iter_cancellable(entries), 1):
        label = f"operation {number}"
        action = _require_choice(entry, label, "action", actions.split())
        kind = entry.get("kind")
        if type(kind) is not str or not is_application_table(kind):
            kind = _require_choice(entry, label, "kind", kinds, hint=", ext-NAME")
            if action == "call":
                raise invalid_input(f"{label}: only the kind ext-NAME supports the action call")
        key = "series" if kind == "metrics" else "payload" if action == "call" else "name"
        names = {"name": documents.require_field(entry, label, key)}
        body = entry.copy()
        del body["action"]
        expect = body.pop("expect", None)
        yield BatchOperation(number, action, kind, ApiCall(names, {}, body, None, expect))


def _require_choice(
    operation: dict[str, Any], label: str, field: str, allowed: Iterable[str], hint: str = ""
) -> str:
    word = documents.require_field(operation, label, field)
    if not isinstance(word, str) or word not in allowed:
        choices = ", ".join(allowed)
        quoted = (
            repr(word) if isinstance(word, str) and is_plain_word(word) else describe_type(word)
        )
        raise invalid_input(f"{label}: {field} is {quoted}; allowed: {choices}{hint}")
    return word


_SECRETS_PER_STEP: Final = 5
_ACL_KINDS: Final = tuple(name for name, kind in DOCUMENT_KINDS.items() if kind.table == "acl")
# Tables whose rows can be validated without reading other rows.
_INDEPENDENT_TABLES: Final = [
    (k.table, name) for name, k in TRANSACTIONAL_KINDS.items() if name != "ingress"
]


@operation(
    "POST /v1/transaction",
    permission="that of each operation; `read` for a revision check, `write` for a lock check, "
    "and `restore` on snapshot to put a row",
    retry=Retry.WITH_KEY,
    body="transaction",
)
def transact(
    node: ApiNode, actor: Actor, request_id: bytes | None, *, operations: _Writes
) -> Command | ApiReply:
    """Apply all operations atomically, with a single revision."""
    kinds = (*_TRANSACTION_KINDS, "lock")
    limit = limits.TRANSACTION_OPERATIONS
    items = parse_operations(operations, "transaction", "put delete expect call", kinds, limit)
    parts = [_build_part_with_numbered_errors(node, actor, item) for item in _pace(items)]
    if not any(map(has_call, parts)):
        return build_transaction(parts)
    # A thread's later writes wait behind its calls, so the shared event loop must not submit one.
    written = node.transaction(parts, request_id=request_id, actor=actor)
    return ApiReply(written.to_json(), revision=written.revision)


def _pace(items: Iterable[BatchOperation]) -> Iterator[BatchOperation]:
    """Yield the operations, and let other threads run between secrets.

    Encryption releases the GIL too briefly for another thread to take it, yet often enough to keep
    restarting the interval after which that thread could demand it.
    """
    for item in items:
        raise_if_cancelled()
        if item.kind == "secret" and item.number % _SECRETS_PER_STEP == 0:
            yield_gil()
        yield item


def _build_part_with_numbered_errors(
    node: ApiNode, actor: Actor, item: BatchOperation
) -> Command | Expectation:
    try:
        return _build_transaction_part(node, actor, item)
    except CommandRejected as error:
        message = f"operation {item.number}: {error.message}"
        raise CommandRejected(error.reason, message, hint=error.hint) from error


def _build_transaction_part(
    node: ApiNode, actor: Actor, item: BatchOperation
) -> Command | Expectation:
    if item.is_row:
        return row_operations.build_part(node, actor, item.action, item.kind, item.call)
    item.check_field_types()
    call = item.call
    service = get_service(node, item.kind)
    if item.action != "expect" and not isinstance(service, Resource):
        raise invalid_input(f"a {item.kind} supports only the action expect")
    if item.action == "put":
        return cast("Command", PUT_ROUTES[item.kind].run(node, actor, call))
    part: Command | Expectation
    if isinstance(service, Resource) and item.action == "delete":
        part = service.delete_command(item.name, expect=call.expect)
    elif call.expect is None:
        raise invalid_input("expect is missing")
    else:
        part = service.expectation(item.name, call.expect)
    documents.validate_fields(call, item.kind)
    return part


@operation(
    "POST /v1/read",
    permission="any token",
    id="read",
    body="read",
    returns=ReadJson[_Document],
    is_query=True,
)
def read_documents(
    node: ApiNode, actor: Actor, call: ApiCall, consistency: Consistency, *, operations: _Reads
) -> ApiReply:
    """Return the documents that the operations name, omitting those that do not exist.

    `next` is the number of the first operation that did not fit into this response.
    """
    encoded: list[bytes] = []
    refused: list[RefusalJson] = []
    remaining_bytes = pages.PAGE_BYTES
    next_number = None
    for item in parse_operations(operations, "read", "get", DOCUMENTS, limits.API_OPERATIONS):
        documents.validate_fields(item.call, item.kind)
        if remaining_bytes <= 0:
            next_number = item.number
            break
        try:
            document = _read_document(node, actor, item, consistency)
        # ArchiveError means that a secret cannot be decrypted.
        except (CommandRejected, ArchiveError) as error:
            if error.reason != "not_found":
                refused.append({"operation": item.number, **_build_rejection_document(error, call)})
                continue
        else:
            encoded.append(documents.encode_document(document))
            remaining_bytes -= len(encoded[-1])
        consistency = "stale"  # The first read has already confirmed that this node is up to date.
    parts = b",".join(encoded), wire.encode(refused), wire.encode(next_number)
    return ApiReply(b'{"items":[%b],"refused":%b,"next":%b}' % parts)


def _read_document(
    node: ApiNode, actor: Actor, item: BatchOperation, consistency: Consistency
) -> dict[str, Any]:
    if item.is_row:
        return row_operations.read_row(node, actor, item.kind, item.name, consistency)
    service = get_service(node, item.kind)
    resource = service.get(item.name, consistency=consistency, actor=actor)
    return documents.serialize_resource(resource)


def _build_rejection_document(error: HeroctlError, call: ApiCall) -> ProblemJson:
    """Return the problem document (RFC 9457) for a failed operation of a batch.

    If the error is a permission denial and this node's ACL may be out of date, the error is raised
    instead, so that the server retries the request after catching up.
    """
    if error.reason == "denied" and call.may_be_behind and not call.is_stale:
        raise error
    return wire.build_problem_document(error)


@operation(
    "POST /v1/check",
    permission="any token",
    id="check",
    retry=Retry.SAFE,
    body="check",
    is_query=True,
)
def check_operations(
    node: ApiNode, actor: Actor, call: ApiCall, *, operations: _Checks
) -> CheckJson:
    """Report which of the operations would be rejected, without writing anything.

    An operation may depend on what the preceding ones write. Without operations, a sole node with
    `recover` responds once its backup has every earlier write.
    """
    limit = limits.API_OPERATIONS
    items = list(parse_operations(operations, "check", "put delete", _CHECK_KINDS, limit))
    if not items:
        node._command_writer.wait_for_backup()
        return {"items": []}
    view = node.view()
    # Denied operations are rejected without reading any rows.
    allowed = [item for item in items if not item.is_row and _is_operation_permitted(actor, item)]
    restored = [(item.kind, item.name) for item in items if item.is_row]
    rows = chain(_select_affected_rows(view, allowed), row_operations.select_rows(view, restored))
    dry_run = create_dry_run_catalogue(view, rows, node.acl._time_ms())
    get_status = cache(lambda: node.status().raft)
    refused = {}
    # Ingress deletions come first, because another route may replace them in the same transaction.
    items.sort(key=lambda each: (each.action, each.kind) != ("delete", "ingress"))
    for item in _pace(items):
        try:
            if item.is_row:
                part = row_operations.build_part(node, actor, item.action, item.kind, item.call)
                dry_run.writer.write(part, actor)
                row_operations.require_upgraded_members(get_status())
            else:
                _apply_operation_in_dry_run(dry_run, actor, item)
        except HeroctlError as error:
            refused[item.number] = _build_rejection_document(error, call)
    return {"items": [{"operation": number, **refused[number]} for number in sorted(refused)]}


def _is_operation_permitted(actor: Actor, item: BatchOperation) -> bool:
    action = "write" if item.action == "put" else "delete"
    return actor.may(action, DOCUMENT_KINDS[item.kind].resource, str(item.name))


def _apply_operation_in_dry_run(dry_run: Catalogue, actor: Actor, item: BatchOperation) -> None:
    item.check_field_types()
    node = cast("ApiNode", CatalogueParts(dry_run))  # These operations use only the catalogue.
    if item.action == "delete":
        if item.kind == "metrics":
            node.metrics.delete(item.name, labels={}, actor=actor)
        else:
            get_service(node, item.kind).delete(item.name, expect=item.call.expect, actor=actor)
        return
    put = series.append_metrics if item.kind == "metrics" else PUT_ROUTES[item.kind]
    result = cast("ApiReply | Command", put.run(node, actor, item.call))
    if not isinstance(result, ApiReply):
        unwrap_outcome(dry_run.submit(result, actor).result())


def _select_affected_rows(view: View, operations: Sequence[BatchOperation]) -> Iterator[Row]:
    """Yield the rows of the state that are needed to validate the operations in a dry run.

    Ingress routes that the operations move are left out, so that two routes can swap their
    host and path without a false conflict.
    """
    names_by_kind: dict[str, set[str]] = {kind: set() for kind in _CHECK_KINDS}
    for item in operations:
        names_by_kind[item.kind].add(str(item.name))
        if item.kind == "ingress":
            names_by_kind["job"].add(str(item.call.body.get("job")))
    for table, kind in _INDEPENDENT_TABLES:
        for name in names_by_kind[kind]:
            if (row := view.get(table, name)) is not None:
                yield table, name, row
    if any(
        item.kind == "ingress" or (item.action, item.kind) == ("delete", "job")
        for item in operations
    ):
        locations = {
            str(item.name): (item.call.body.get("host"), item.call.body.get("path", "/"))
            for item in operations
            if (item.action, item.kind) == ("put", "ingress")
        }
        for key, row in view.items("ingress"):
            if key not in locations or locations[key] == itemgetter("host", "path")(unpack(row)):
                yield "ingress", key, row
    for table, kinds in (("acl", _ACL_KINDS), ("metrics", ("metrics",))):
        if any(names_by_kind[kind] for kind in kinds):
            for key, row in view.items(table):
                yield table, key, row


def create_dry_run_catalogue(view: View, rows: Iterable[Row], time_ms: int) -> Catalogue:
    """Return a temporary catalogue that contains only `rows` and has the time `time_ms`.

    It encrypts secrets with its own key, so it does not need the cluster's key and cannot
    decrypt the cluster's secrets.
    """
    machine = StateMachine()
    machine.load(
        rows, revision=view.revision, epoch=view.epoch, time_ms=view.time_ms, versions=view.versions
    )
    keyring = Keyring.create()
    catalogue = Catalogue(_DryRunReplicator(machine, time_ms), lambda: keyring)
    catalogue.writer.is_dry_run = True
    return catalogue


class _DryRunReplicator:
    """A replicator for a private state machine, which applies each proposal immediately."""

    def __init__(self, machine: StateMachine, time_ms: int) -> None:
        self.machine = machine
        self._time_ms = time_ms

    def propose(self, command: bytes, request_id: bytes) -> Future[Outcome]:
        return _make_completed_future(self.write(command, request_id, 0))

    def write(self, command: bytes, _request_id: bytes, _timeout_s: float) -> Outcome:
        return self.machine.apply(command, Stamp(0, self._time_ms))

    def check_not_engine_thread(self) -> None:
        pass

    def time_ms(self) -> int:
        return self._time_ms

    def clock_ms(self) -> int:
        return self._time_ms

    def read_barrier(self) -> Future[int]:
        return _make_completed_future(0)

    def call(self, function: Callable[[], T]) -> Future[T]:
        return _make_completed_future(function())

    def heartbeat(self, _node: str = "") -> Future[NodeHeartbeats]:
        return _make_completed_future(NodeHeartbeats({}, 0.0))

    def renew_leases(
        self, leases: Collection[bytes] = (), waiting: Collection[Waiter] = ()
    ) -> Future[Renewal]:
        raise _make_not_a_member_error()

    def on_change(self, _listener: Callable[[], None]) -> None:
        """Ignore the listener, because a dry-run catalogue is never watched."""

    def send_admin_request(
        self, _order: AdminOperation, _member: str = ""
    ) -> Future[tuple[Member, ...]]:
        raise _make_not_a_member_error()

    def get_age_s(self) -> float:
        return self.status().last_contact_s

    def status(self) -> RaftStatus:
        raise _make_not_a_member_error()

    def close(self) -> None:
        """Do nothing, because there are no resources to release."""


def _make_completed_future(value: T) -> Future[T]:
    future: Future[T] = Future()
    future.set_result(value)
    return future


def _make_not_a_member_error() -> NodeFault:
    return NodeFault("a dry-run catalogue is not a member of a cluster")
