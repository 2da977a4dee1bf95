"""Routes that take a list of operations, each of which is a document with an action.

`POST /v1/transaction` applies the operations as one write. `POST /v1/check` reports which of them
the cluster would reject, without writing. `POST /v1/read` returns the rows that they name.

A check applies the operations in order to a copy of the affected rows. It uses the same functions
as a real write, so that no rule is implemented twice.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from concurrent.futures import Future
from dataclasses import dataclass
from typing import Any, Final, TypeVar, cast

from .. import limits
from ..base.formatting import describe_type
from ..base.redaction import is_plain_word
from ..catalogue.access_control.authorization import Actor
from ..catalogue.accessors import CatalogueParts
from ..catalogue.catalogue import Catalogue
from ..catalogue.resources.base import Resource
from ..catalogue.writes import unwrap_outcome
from ..crypto.sealed import Keyring
from ..errors import ArchiveError, CommandRejected, HeroctlError, NodeFault
from ..raft.interface import AdminOperation, Member, NodeHeartbeats, RaftStatus, Renewal, Waiter
from ..state.command_kinds import to_operation
from ..state.commands import Command, Expectation, Transaction
from ..state.extensions import SETTINGS
from ..state.machine import Row, StateMachine, View
from ..state.outcome import Outcome, Stamp
from . import documents, resources, schemas, wire
from .node_interface import ApiNode
from .route import RouteHandler
from .validation import compile_schema
from .wire import ApiCall, ApiReply

T = TypeVar("T")

_VALIDATORS: Final = {
    validator.kind: validator
    for schema in (*schemas.OPERATION["anyOf"], *schemas.CHECK_OPERATION["anyOf"])
    if (validator := compile_schema(schema)) is not None
}


@dataclass(frozen=True, slots=True)
class BatchOperation:
    """One operation of a batch. `call` is the request that its kind's own route would receive."""

    number: int  # The position in the batch, starting at 1.
    action: str
    kind: str
    call: ApiCall

    @property
    def name(self) -> str:
        """The name of the row that the operation refers to."""
        return self.call.names["name"]

    def check_types(self) -> None:
        """Raise CommandRejected if a field's type does not match the schema of its kind."""
        _VALIDATORS[self.kind].check({**self.call.body, "expect": self.call.expect}, self.name)


def parse_operations(
    call: ApiCall, request_kind: str, *, actions: str, kinds: str, limit: int
) -> Iterator[BatchOperation]:
    """Yield the operations of a body: at most `limit`, each with one of these actions and kinds."""
    body = documents.validate_fields(call, request_kind, "operations")
    entries = documents.require_field(body, request_kind, "operations")
    if len(entries) > limit:
        raise CommandRejected(
            "too_large", f"the {request_kind} has {len(entries)} operations, the limit is {limit}"
        )
    for number, entry in enumerate(entries, 1):
        label = f"operation {number}"
        action, kind = (
            _require_choice(entry, label, "action", actions),
            _require_choice(entry, label, "kind", kinds),
        )
        key = "series" if kind == "metrics" else "name"
        names = {"name": documents.require_field(entry, label, key)}
        body = {key: value for key, value in entry.items() if key not in ("action", "expect")}
        yield BatchOperation(
            number, action, kind, ApiCall(names, {}, body, None, entry.get("expect"))
        )


def _require_choice(operation: dict[str, Any], label: str, field: str, allowed: str) -> str:
    word = documents.require_field(operation, label, field)
    if not isinstance(word, str) or word not in allowed.split():
        choices = ", ".join(allowed.split())
        quoted = (
            repr(word) if isinstance(word, str) and is_plain_word(word) else describe_type(word)
        )
        raise documents.make_invalid_error(f"{label}: {field} is {quoted}; allowed: {choices}")
    return word


_ACL_KINDS: Final = ("policy", "role", "token")
# Tables whose rows can be validated without reading other rows.
_INDEPENDENT_TABLES: Final = (
    ("jobs", "job"),
    ("secrets", "secret"),
    (SETTINGS, "setting"),
    ("nodes", "node"),
)
_TRANSACTION_KINDS: Final = ("job", "secret", "setting", "ingress", "node", "lock")
# For each kind, a function that returns its service, and the handler that writes one row.
_KINDS: Final[dict[str, tuple[Callable[[ApiNode], Resource[Any]], RouteHandler]]] = {
    "job": (lambda node: node.jobs, resources.put_job),
    "secret": (lambda node: node.secrets, resources.put_secret),
    "setting": (lambda node: node.settings, resources.put_setting),
    "policy": (lambda node: node.acl.policies, resources.put_policy),
    "role": (lambda node: node.acl.roles, resources.put_role),
    "token": (lambda node: node.acl.tokens, resources.put_token),
    "ingress": (lambda node: node.ingress, resources.put_ingress),
    "node": (lambda node: node.nodes, resources.put_node),
}


def build_transaction(node: ApiNode, actor: Actor, call: ApiCall) -> Command:
    """Apply all operations atomically, with a single revision."""
    kinds, limit = " ".join(_TRANSACTION_KINDS), limits.TRANSACTION_OPERATIONS
    operations = parse_operations(
        call, "transaction", actions="put delete expect", kinds=kinds, limit=limit
    )
    return Transaction(
        [to_operation(_build_numbered_part(node, actor, item)) for item in operations]
    )


def _build_numbered_part(
    node: ApiNode, actor: Actor, item: BatchOperation
) -> Command | Expectation:
    """Build one part of a transaction, prefixing any error with the operation's number."""
    try:
        return _build_transaction_part(node, actor, item)
    except CommandRejected as error:
        message = f"operation {item.number}: {error.message}"
        raise CommandRejected(error.reason, message, hint=error.hint) from error


def _build_transaction_part(
    node: ApiNode, actor: Actor, item: BatchOperation
) -> Command | Expectation:
    item.check_types()
    call = item.call
    service = node.locks if item.kind == "lock" else _KINDS[item.kind][0](node)
    if item.action != "expect" and not isinstance(service, Resource):
        raise documents.make_invalid_error(f"a {item.kind} supports only the action expect")
    if item.action == "put":
        return cast("Command", _KINDS[item.kind][1](node, actor, call))
    part: Command | Expectation
    if isinstance(service, Resource) and item.action == "delete":
        part = service.delete_command(item.name, expect=call.expect)
    elif call.expect is None:
        raise documents.make_invalid_error("expect is missing")
    else:
        part = service.expectation(item.name, call.expect)
    documents.validate_fields(call, item.kind, "")
    return part


def read_documents(node: ApiNode, actor: Actor, call: ApiCall) -> ApiReply:
    """Return the documents that the operations name, omitting those that do not exist.

    `next` is the number of the first operation that did not fit into this response.
    """
    encoded: list[bytes] = []
    refused: list[dict[str, Any]] = []
    consistency, remaining_bytes, next_number = call.consistency, resources.PAGE_BYTES, None
    for item in parse_operations(
        call, "read", actions="get", kinds=" ".join(_KINDS), limit=limits.API_OPERATIONS
    ):
        documents.validate_fields(item.call, item.kind, "")
        if remaining_bytes <= 0:
            next_number = item.number
            break
        try:
            service = _KINDS[item.kind][0](node)
            resource = service.get(item.name, consistency=consistency, actor=actor)
        # ArchiveError means that a secret cannot be decrypted.
        except (CommandRejected, ArchiveError) as error:
            if error.reason != "not_found":
                refused.append({"operation": item.number, **_describe_rejection(error, call)})
                continue
        else:
            encoded.append(documents.encode_document(documents.serialize_resource(resource)))
            remaining_bytes -= len(encoded[-1])
        consistency = "stale"  # The first read has already confirmed that this node is up to date.
    parts = b",".join(encoded), wire.encode(refused), wire.encode(next_number)
    return ApiReply(b'{"items":[%b],"refused":%b,"next":%b}' % parts, stale=call.is_stale)


def _describe_rejection(error: HeroctlError, call: ApiCall) -> dict[str, Any]:
    """Return the problem document for a failed operation.

    A denial is raised instead if this node's permissions may be out of date, so that the request is
    retried.
    """
    if error.reason == "denied" and call.may_be_behind and not call.is_stale:
        raise error
    return wire.build_problem_document(error)


def check_operations(node: ApiNode, actor: Actor, call: ApiCall) -> ApiReply:
    """Report which of the operations would be rejected, without writing anything.

    An operation may depend on what the preceding ones write.
    """
    kinds, limit = " ".join([*_KINDS, "metrics"]), limits.API_OPERATIONS
    operations = list(
        parse_operations(call, "check", actions="put delete", kinds=kinds, limit=limit)
    )
    view = node.view()
    # Denied operations are rejected without reading any rows.
    allowed = [item for item in operations if _is_permitted(actor, item)]
    dry_run = create_dry_run_catalogue(
        view, _select_affected_rows(view, allowed), node.acl.time_ms()
    )
    refused = {}
    # Ingress deletions come first, because another route may replace them in the same transaction.
    for item in sorted(
        operations, key=lambda each: (each.action, each.kind) != ("delete", "ingress")
    ):
        try:
            _apply_to_dry_run(dry_run, actor, item)
        except HeroctlError as error:
            refused[item.number] = _describe_rejection(error, call)
    return ApiReply(
        {"items": [{"operation": number, **refused[number]} for number in sorted(refused)]}
    )


def _is_permitted(actor: Actor, item: BatchOperation) -> bool:
    action = "write" if item.action == "put" else "delete"
    return actor.may(action, "acl" if item.kind in _ACL_KINDS else item.kind, str(item.name))


def _apply_to_dry_run(dry_run: Catalogue, actor: Actor, item: BatchOperation) -> None:
    item.check_types()
    put: RouteHandler = resources.append_samples
    delete: RouteHandler = resources.delete_series
    if item.kind != "metrics":
        get_service, put = _KINDS[item.kind]
        delete = resources.make_delete_handler(get_service)
    # These handlers use only the catalogue of the node.
    node = cast("ApiNode", CatalogueParts(dry_run))
    result = (put if item.action == "put" else delete)(node, actor, item.call)
    if not isinstance(result, ApiReply):
        unwrap_outcome(dry_run.submit(result, actor).result())


def _select_affected_rows(view: View, operations: Sequence[BatchOperation]) -> Iterator[Row]:
    """Yield the rows that are needed to validate the operations.

    Ingress routes that the operations overwrite are left out, because two routes may swap places.
    """
    names_by_kind: dict[str, set[str]] = {kind: set() for kind in (*_KINDS, "metrics")}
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
        moved = {
            str(item.name) for item in operations if (item.action, item.kind) == ("put", "ingress")
        }
        for key, row in view.items("ingress"):
            if key not in moved:
                yield "ingress", key, row
    for table, kinds in (("acl", _ACL_KINDS), ("metrics", ("metrics",))):
        if any(names_by_kind[kind] for kind in kinds):
            for key, row in view.items(table):
                yield table, key, row


def create_dry_run_catalogue(view: View, rows: Iterable[Row], time_ms: int) -> Catalogue:
    """Return a temporary catalogue that contains only `rows` and has the time `time_ms`.

    It encrypts secrets with a key of its own, so it does not need the cluster's key and cannot
    decrypt the cluster's secrets.
    """
    machine = StateMachine()
    machine.load(rows, revision=view.revision, epoch=view.epoch, time_ms=view.time_ms)
    keyring = Keyring.create()
    return Catalogue(_DryRunReplicator(machine, time_ms), lambda: keyring)


class _DryRunReplicator:
    """A replicator for a private state machine, which applies each proposal immediately."""

    def __init__(self, machine: StateMachine, time_ms: int) -> None:
        self.machine = machine
        self._time_ms = time_ms

    def propose(self, command: bytes, request_id: bytes) -> Future[Outcome]:
        return _make_completed_future(self.write(command, request_id, 0))

    def write(self, command: bytes, _request_id: bytes, _timeout_s: float) -> Outcome:
        return self.machine.apply(command, Stamp(0, self._time_ms))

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
