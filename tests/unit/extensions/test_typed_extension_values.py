"""Typed extensions with ordinary Python: results, mutable rows, and pysyncobj's examples."""

from __future__ import annotations

import threading
from collections import deque
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field
from datetime import UTC, date, datetime
from decimal import Decimal
from typing import Any
from uuid import UUID, uuid4
from zoneinfo import ZoneInfo

import pytest

from heroctl_core import (
    CallStamp,
    Conflict,
    Invalid,
    NotFound,
    Refusal,
    Reply,
    TypedExtension,
    TypedTable,
)
from heroctl_core.base.codec import pack_canonical
from heroctl_core.crypto.sealed import Keyring
from heroctl_core.services.catalogue import Catalogue
from heroctl_core.state.commands import CallExtension
from heroctl_core.state.envelope import Envelope, encode
from tests.harness.in_memory.replicator import InMemoryReplicator

Bind = Callable[[TypedExtension[Any, Any]], TypedTable[Any, Any]]


@pytest.fixture
def bind() -> Iterator[Bind]:
    nodes: list[Any] = []

    def start_node(extension: TypedExtension[Any, Any]) -> TypedTable[Any, Any]:
        replicator = InMemoryReplicator()
        replicator.machine.register([extension])
        nodes.append(Catalogue(replicator, Keyring.create, extensions=[extension]))
        table: TypedTable[Any, Any] = extension.bind(nodes[-1])
        return table

    yield start_node
    for node in nodes:
        node.calls.close()
        node.watches.close(None)


def test_counter_returns_its_new_value(bind: Bind) -> None:
    def add(rows: Mapping[str, int], amount: int, _: CallStamp) -> Reply[int, int]:
        value = rows.get("value", 0) + amount
        return Reply({"value": value}, value)

    counter = bind(TypedExtension("counter", add, command_type=int, row_type=int, result_type=int))
    assert [counter.call(amount).result for amount in (5, -5, 2)] == [5, 0, 2]
    assert counter.get("value") == 2


@dataclass
class Put:
    item: str


@dataclass
class Get:
    pass


def test_bounded_queue_hands_out_each_item_once(bind: Bind) -> None:
    def apply(
        rows: Mapping[str, list[str]], command: Put | Get, _: CallStamp
    ) -> Reply[list[str], str | None] | Refusal:
        items = rows.get("items", [])
        if isinstance(command, Get):
            return Reply({"items": items}, items.pop(0) if items else None)
        if len(items) == 2:
            return Refusal("conflict", "the queue is full")
        items.append(command.item)
        return Reply({"items": items}, None)

    queue = bind(
        TypedExtension(
            "q", apply, command_type=Put | Get, row_type=list[str], result_type=str | None
        )
    )
    queue.call(Put("a"))
    queue.call(Put("b"))
    with pytest.raises(Conflict, match="the queue is full"):
        queue.call(Put("c"))
    taken = [queue.call(Get(), request_id=key).result for key in ("1", "1", "2", "3")]
    assert taken == ["a", "a", "b", None]


@dataclass
class Set:
    key: str
    value: Any


@dataclass
class Pop:
    key: str


def test_key_value_store_is_followed_as_values(bind: Bind) -> None:
    def apply(rows: Mapping[str, Any], command: Set | Pop, _: CallStamp) -> Any:
        if isinstance(command, Set):
            return {command.key: command.value}
        if command.key not in rows:
            return Refusal("not_found", f"no key {command.key}")
        return Reply({command.key: None}, rows[command.key])

    store = bind(TypedExtension("kv", apply, command_type=Set | Pop))
    store.call(Set("a", {"n": [1]}))
    changes: list[object] = []
    with store.follow(on_change=lambda *change: changes.append(change)) as cache:
        assert dict(cache) == {"a": {"n": [1]}}
        assert store.call(Pop("a")).result == {"n": [1]}
        cache.wait(store.call(Set("b", 2)).revision)
        assert (dict(cache), changes) == ({"b": 2}, [("a", None), ("b", 2)])
    with pytest.raises(NotFound):
        store.call(Pop("a"))


@dataclass
class Account:
    name: str
    balance: int = field(default=0, init=False)
    entries: list[int] = field(default_factory=list, init=False)
    initial: str = field(init=False)

    def __post_init__(self) -> None:
        self.initial = self.name[0]


def deposit(rows: Mapping[str, Account], name: str, _: CallStamp) -> dict[str, Account]:
    if name not in rows:
        return {name: Account(name)}
    rows[name].balance += 10
    rows[name].entries.append(10)
    return {name: rows[name]}


def rename(rows: Mapping[str, Account], name: str, _: CallStamp) -> dict[str, Account]:
    account = rows.get("key") or Account(name)
    account.balance = 10
    if "key" in rows:
        rows["key"].name = name
    return {"key": rows.get("key", account)}


def test_row_is_changed_in_place_with_fields_outside_its_constructor(bind: Bind) -> None:
    accounts = bind(TypedExtension("accounts", deposit, row_type=Account))
    for _ in range(3):
        written = accounts.call("ann")
    with accounts.follow() as cache:
        cache.wait(written.revision)
        assert vars(cache["ann"]) == {
            "name": "ann",
            "balance": 20,
            "entries": [10, 10],
            "initial": "a",
        }


def test_calls_of_an_old_log_keep_their_effect() -> None:
    """Release 0.6.0 lost these changes, and its nodes apply the same log during an upgrade."""
    extension = TypedExtension("accounts", rename, row_type=Account)
    replicator = InMemoryReplicator()
    replicator.machine.register([extension])
    for name in ("ann", "bob"):
        call = CallExtension("accounts", 1, extension.encode_command(name))
        request_id = name.encode().ljust(16)
        replicator.write(
            encode(Envelope(request_id, replicator.time_ms(), "", "", call)), request_id, 0
        )
    assert replicator.machine.get("ext-accounts", "key") == pack_canonical({"name": "ann"})


def test_derived_field_is_not_stored_so_older_programs_can_read_the_value() -> None:
    extension = TypedExtension("accounts", lambda *_: {}, command_type=Account)
    assert extension.encode_command(Account("ann")) == pack_canonical({"name": "ann"})


def test_change_in_place_that_is_not_returned_is_refused(bind: Bind) -> None:
    def forget(rows: Mapping[str, list[int]], item: int, _: CallStamp) -> dict[str, list[int]]:
        if "a" not in rows:
            return {"a": [item]}
        rows["a"].append(item)
        return {}

    table = bind(TypedExtension("lists", forget, row_type=list[int]))
    table.call(1)
    with pytest.raises(Invalid, match="changed row a but did not return it"):
        table.call(2)


@dataclass
class Login:
    attempts: list[int] = field(default_factory=list, repr=False)


@pytest.mark.parametrize("item", [2, "not storable"])
def test_unreturned_change_that_repr_hides_is_refused(bind: Bind, item: object) -> None:
    def forget(rows: Mapping[str, Login], items: list[int], _: CallStamp) -> dict[str, Login]:
        if "a" not in rows:
            return {"a": Login()}
        rows["a"].attempts += items
        return {}

    table = bind(TypedExtension("logins", forget, row_type=Login))
    table.call([])
    table.call([])  # Reading a row is not a change.
    with pytest.raises(Invalid, match="changed row a but did not return it"):
        table.call([item])


@dataclass
class Tagged:
    tags: deque[str] = field(default_factory=deque, init=False)
    guard: object = field(default_factory=threading.Lock, init=False, compare=False)


def test_field_that_cannot_be_stored_is_refused_once_it_matters() -> None:
    extension = TypedExtension("tags", lambda *_: {}, command_type=Tagged)
    value = Tagged()
    assert extension.encode_command(value) == pack_canonical({})
    value.tags.append("new")
    with pytest.raises(Invalid, match=r"deque\[str\] cannot be stored"):
        extension.encode_command(value)


@dataclass(frozen=True, slots=True)
class Invoice:
    times: list[datetime]
    due: date
    amount: Decimal | None
    number: UUID = field(default_factory=uuid4, init=False)


def test_times_ids_and_decimals_survive_exactly(bind: Bind) -> None:
    repeated_hour = datetime(2025, 10, 26, 2, 30, fold=1, tzinfo=ZoneInfo("Europe/Berlin"))
    naive = datetime.fromisoformat("2025-01-02T03:04:05.000006")
    invoice = Invoice(
        [repeated_hour, naive, naive.replace(tzinfo=UTC)], naive.date(), Decimal("1.10")
    )
    types: dict[str, Any] = dict.fromkeys(("command_type", "row_type", "result_type"), Invoice)
    table = bind(TypedExtension("invoices", lambda _, new, __: Reply({"a": new}, new), **types))
    assert repr(table.call(invoice).result) == repr(table.get("a")) == repr(invoice)
    with pytest.raises(Invalid, match="expected date, not datetime"):
        table.call(Invoice([], naive, None))


def test_result_of_another_type_is_refused_before_anything_is_written(bind: Bind) -> None:
    def apply(*_: object) -> Any:
        return Reply({"a": 1}, "text")

    table = bind(TypedExtension("wrong", apply, result_type=int))
    with pytest.raises(Invalid, match="expected int, not str"):
        table.call(None)
    assert table.to_dict() == {}
