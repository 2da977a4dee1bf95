"""Lists of operations – documents with what to do with them. `POST /v1/transaction` makes one write
of them; `POST /v1/check` tells what the cluster would refuse, without a write; `POST /v1/read`
gives the rows that they name.

A check does the operations one after the other with a copy of the rows that they are about, by the
same functions as for real, so no rule is written down twice.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from concurrent.futures import Future
from dataclasses import dataclass
from typing import Any, Final, TypeVar, cast

from .. import limits
from ..base.formatting import type_of
from ..base.redaction import is_plain_word
from ..catalogue.access_control.authorization import Actor
from ..catalogue.accessors import CatalogueParts
from ..catalogue.catalogue import Catalogue
from ..catalogue.resources.base import Resource
from ..catalogue.writes import written
from ..crypto.sealed import Keyring
from ..errors import ArchiveError, CommandRejected, HeroctlError, NodeFault
from ..raft.interface import Heard, Member, Order, RaftStatus, Renewal, Waiter
from ..state.command_kinds import operation
from ..state.commands import Command, Expectation, Transaction
from ..state.extensions import SETTINGS
from ..state.machine import Row, StateMachine, View
from ..state.outcome import Outcome, Stamp
from . import documents, resources, schemas, wire
from .node_interface import Node
from .route import Function
from .validation import compile_schema
from .wire import Call, Reply

T = TypeVar("T")

_VALIDATORS: Final = {
    validator.kind: validator
    for schema in (*schemas.OPERATION["anyOf"], *schemas.CHECKED["anyOf"])
    if (validator := compile_schema(schema)) is not None
}


@dataclass(frozen=True, slots=True)
class Operation:
    """One of them; `call` is what the route of its kind would get."""

    number: int  # from 1
    action: str
    kind: str
    call: Call

    @property
    def name(self) -> str:
        """Of the row that it is about."""
        return self.call.names["name"]

    def check_types(self) -> None:
        """Raise CommandRejected if a field has another type than the schema of its kind says."""
        _VALIDATORS[self.kind].check({**self.call.body, "expect": self.call.expect}, self.name)


def read(call: Call, what: str, *, actions: str, kinds: str, limit: int) -> Iterator[Operation]:
    """Yield the operations of a body: at most `limit`, each with one of these actions and kinds."""
    body = documents.fields(call, what, "operations")
    given = documents.required(body, what, "operations")
    if len(given) > limit:
        raise CommandRejected(
            "too_large", f"the {what} has {len(given)} operations, the limit is {limit}"
        )
    for number, each in enumerate(given, 1):
        place = f"operation {number}"
        action, kind = _word(each, place, "action", actions), _word(each, place, "kind", kinds)
        key = "series" if kind == "metrics" else "name"
        names = {"name": documents.required(each, place, key)}
        body = {key: value for key, value in each.items() if key not in ("action", "expect")}
        yield Operation(number, action, kind, Call(names, {}, body, None, each.get("expect")))


def _word(operation: dict[str, Any], place: str, field: str, allowed: str) -> str:
    word = documents.required(operation, place, field)
    if not isinstance(word, str) or word not in allowed.split():
        told = ", ".join(allowed.split())
        shown = repr(word) if isinstance(word, str) and is_plain_word(word) else type_of(word)
        raise documents.invalid(f"{place}: {field} is {shown}; allowed: {told}")
    return word


_RIGHTS: Final = ("policy", "role", "token")
# Tables whose rows need no others to be judged.
_ALONE: Final = (("jobs", "job"), ("secrets", "secret"), (SETTINGS, "setting"), ("nodes", "node"))
_TRANSACTED: Final = ("job", "secret", "setting", "ingress", "node", "lock")
# Where the rows of a kind are, and the function of the route that puts one.
_KINDS: Final[dict[str, tuple[Callable[[Node], Resource[Any]], Function]]] = {
    "job": (lambda node: node.jobs, resources.put_job),
    "secret": (lambda node: node.secrets, resources.put_secret),
    "setting": (lambda node: node.settings, resources.put_setting),
    "policy": (lambda node: node.acl.policies, resources.put_policy),
    "role": (lambda node: node.acl.roles, resources.put_role),
    "token": (lambda node: node.acl.tokens, resources.put_token),
    "ingress": (lambda node: node.ingress, resources.put_ingress),
    "node": (lambda node: node.nodes, resources.put_node),
}


def transact(node: Node, actor: Actor, call: Call) -> Command:
    """Writes all operations of the body, with one revision, or none of them."""
    kinds, limit = " ".join(_TRANSACTED), limits.TRANSACTION_OPERATIONS
    given = read(call, "transaction", actions="put delete expect", kinds=kinds, limit=limit)
    return Transaction([operation(_numbered(node, actor, each)) for each in given])


def _numbered(node: Node, actor: Actor, given: Operation) -> Command | Expectation:
    """The part; an error says which of up to 500 is meant, as those of the state do."""
    try:
        return _part(node, actor, given)
    except CommandRejected as error:
        told = f"operation {given.number}: {error.message}"
        raise CommandRejected(error.reason, told, hint=error.hint) from error


def _part(node: Node, actor: Actor, given: Operation) -> Command | Expectation:
    given.check_types()
    call = given.call
    place = node.locks if given.kind == "lock" else _KINDS[given.kind][0](node)
    if given.action != "expect" and not isinstance(place, Resource):
        raise documents.invalid(f"a {given.kind} can be expected here, nothing else")
    if given.action == "put":
        return cast("Command", _KINDS[given.kind][1](node, actor, call))
    part: Command | Expectation
    if isinstance(place, Resource) and given.action == "delete":
        part = place.delete_command(given.name, expect=call.expect)
    elif call.expect is None:
        raise documents.invalid("expect is missing")
    else:
        part = place.expectation(given.name, call.expect)
    documents.fields(call, given.kind, "")
    return part


def get(node: Node, actor: Actor, call: Call) -> Reply:
    """All documents that the operations name and that are there. `next` is the first operation
    that had no room in this answer."""
    shown: list[bytes] = []
    refused: list[dict[str, Any]] = []
    consistency, room, following = call.consistency, resources.PAGE_BYTES, None
    for each in read(
        call, "read", actions="get", kinds=" ".join(_KINDS), limit=limits.API_OPERATIONS
    ):
        documents.fields(each.call, each.kind, "")
        if room <= 0:
            following = each.number
            break
        try:
            place = _KINDS[each.kind][0](node)
            found = place.get(each.name, consistency=consistency, actor=actor)
        except (CommandRejected, ArchiveError) as error:  # the latter: a secret does not open
            if error.reason != "not_found":
                refused.append({"operation": each.number, **_refusal(error, call)})
                continue
        else:
            shown.append(documents.encode_document(documents.document(found)))
            room -= len(shown[-1])
        consistency = "stale"  # one quorum has confirmed what this node shows
    told = b",".join(shown), wire.encode(refused), wire.encode(following)
    return Reply(b'{"items":[%b],"refused":%b,"next":%b}' % told, stale=call.is_stale)


def _refusal(error: HeroctlError, call: Call) -> dict[str, Any]:
    """The problem of one operation. Raised when the cluster may allow what is denied here."""
    if error.reason == "denied" and call.may_be_behind and not call.is_stale:
        raise error
    return wire.problem(error)


def check(node: Node, actor: Actor, call: Call) -> Reply:
    """Tells what would be refused of these operations, and writes nothing. Each may need what those
    before it put."""
    kinds, limit = " ".join([*_KINDS, "metrics"]), limits.API_OPERATIONS
    given = list(read(call, "check", actions="put delete", kinds=kinds, limit=limit))
    view = node.view()
    allowed = [each for each in given if _may(actor, each)]  # the others need no rows to be refused
    copy = trial(view, _rows(view, allowed), node.acl.time_ms())
    refused = {}
    # Routes that go come first: another one may take their place in the same transaction.
    for each in sorted(given, key=lambda each: (each.action, each.kind) != ("delete", "ingress")):
        try:
            _do(copy, actor, each)
        except HeroctlError as error:
            refused[each.number] = _refusal(error, call)
    return Reply({"items": [{"operation": n, **refused[n]} for n in sorted(refused)]})


def _may(actor: Actor, given: Operation) -> bool:
    action = "write" if given.action == "put" else "delete"
    return actor.may(action, "acl" if given.kind in _RIGHTS else given.kind, str(given.name))


def _do(copy: Catalogue, actor: Actor, given: Operation) -> None:
    given.check_types()
    put: Function = resources.append_samples
    delete: Function = resources.delete_series
    if given.kind != "metrics":
        of, put = _KINDS[given.kind]
        delete = resources.deletes(of)
    # Of a node these functions use the catalogue only.
    node = cast("Node", CatalogueParts(copy))
    done = (put if given.action == "put" else delete)(node, actor, given.call)
    if not isinstance(done, Reply):
        written(copy.submit(done, actor).result())


def _rows(view: View, given: Sequence[Operation]) -> Iterator[Row]:
    """What the writes may look at. Not the routes that are put: two may change places."""
    named: dict[str, set[str]] = {kind: set() for kind in (*_KINDS, "metrics")}
    for each in given:
        named[each.kind].add(str(each.name))
        if each.kind == "ingress":
            named["job"].add(str(each.call.body.get("job")))
    for table, kind in _ALONE:
        for name in named[kind]:
            if (row := view.get(table, name)) is not None:
                yield table, name, row
    if any(
        each.kind == "ingress" or (each.action, each.kind) == ("delete", "job") for each in given
    ):
        moved = {str(each.name) for each in given if (each.action, each.kind) == ("put", "ingress")}
        for key, row in view.items("ingress"):
            if key not in moved:
                yield "ingress", key, row
    for table, kinds in (("acl", _RIGHTS), ("metrics", ("metrics",))):
        if any(named[kind] for kind in kinds):
            for key, row in view.items(table):
                yield table, key, row


def trial(view: View, rows: Iterable[Row], time_ms: int) -> Catalogue:
    """A catalogue of these rows of the view, at that time. Its secrets are sealed by a key of its
    own, so they need not be told the cluster's, and those of the cluster do not open."""
    machine = StateMachine()
    machine.load(rows, revision=view.revision, epoch=view.epoch, time_ms=view.time_ms)
    keyring = Keyring.create()
    return Catalogue(_Alone(machine, time_ms), lambda: keyring)


class _Alone:
    """The replicator of one machine that nobody else has: what is proposed is applied at once."""

    def __init__(self, machine: StateMachine, time_ms: int) -> None:
        self.machine = machine
        self._time_ms = time_ms

    def propose(self, command: bytes, request_id: bytes) -> Future[Outcome]:
        return _done(self.write(command, request_id, 0))

    def write(self, command: bytes, _request_id: bytes, _timeout_s: float) -> Outcome:
        return self.machine.apply(command, Stamp(0, self._time_ms))

    def time_ms(self) -> int:
        return self._time_ms

    def clock_ms(self) -> int:
        return self._time_ms

    def read_barrier(self) -> Future[int]:
        return _done(0)

    def call(self, function: Callable[[], T]) -> Future[T]:
        return _done(function())

    def heartbeat(self, _node: str = "") -> Future[Heard]:
        return _done(Heard({}, 0.0))

    def renew(
        self, leases: Collection[bytes] = (), waiting: Collection[Waiter] = ()
    ) -> Future[Renewal]:
        raise _no_member()

    def on_change(self, _listener: Callable[[], None]) -> None:
        """Nobody watches a copy."""

    def ask_leader(self, _order: Order, _member: str = "") -> Future[tuple[Member, ...]]:
        raise _no_member()

    def status(self) -> RaftStatus:
        raise _no_member()

    def close(self) -> None:
        """It holds nothing open."""


def _done(value: T) -> Future[T]:
    future: Future[T] = Future()
    future.set_result(value)
    return future


def _no_member() -> NodeFault:
    return NodeFault("a copy of some rows is no member of a cluster")
