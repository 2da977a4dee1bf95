"""Values of a typed extension arrive as they were sent, also between releases of HeroCtl."""

from __future__ import annotations

import datetime as dt
import random
import time
from collections import OrderedDict
from collections.abc import Iterator, Mapping
from contextlib import closing
from dataclasses import dataclass, field, make_dataclass
from datetime import UTC, date, datetime
from enum import StrEnum
from itertools import count
from types import MappingProxyType
from typing import Annotated, Any, Literal
from uuid import UUID, uuid4

import pydantic
import pytest
from pydantic import (
    AfterValidator,
    BaseModel,
    Field,
    RootModel,
    create_model,
    field_serializer,
    model_validator,
)

from heroctl_core import CallStamp, HeroctlError, Invalid, Reply, TypedExtension
from heroctl_core.base.codec import NotCanonical, pack, pack_canonical, pack_in_order, unpack
from heroctl_core.state.extensions import CallRules, run_apply
from heroctl_core.state.tables import Table
from tests.harness.in_memory.replicas import Replicas


@pytest.fixture
def replicas() -> Iterator[Replicas]:
    with closing(Replicas()) as replicas:
        yield replicas


def deliver(kind: Any, payload: bytes, rules: CallRules = CallRules.CURRENT) -> tuple[Any, bytes]:
    """Return the command that `apply` receives, and the row in which it stores that command."""
    received = []

    def store(_: object, command: Any, __: CallStamp) -> dict[str, Any]:
        received.append(command)
        return {"row": command}

    extension = TypedExtension("t", store, command_type=kind, row_type=kind)
    changes, _ = run_apply(
        extension._get_apply(rules), Table("ext-t").view(), payload, CallStamp(1, 1, 1)
    )
    return received[0], changes["row"]


def encode(command: Any, kind: Any = None) -> bytes:
    extension = TypedExtension("t", lambda *_: {}, command_type=kind or type(command))
    return extension.encode_command(command)


class Address(BaseModel):
    city: str = ""
    code: str = ""


class Patch(BaseModel):
    plan: Literal["free", "pro"] = "free"
    seats: int = 1
    tags: list[str] = Field(default_factory=list)
    addresses: list[Address] = []


def test_command_omits_its_unset_fields_at_any_depth() -> None:
    payload = encode(Patch(seats=1, addresses=[Address(city="Oslo")]))
    assert unpack(payload) == {"seats": 1, "addresses": [{"city": "Oslo"}]}


class Order(BaseModel, extra="forbid"):
    count: int
    id: UUID = Field(default_factory=uuid4)


def test_generated_default_arrives_unset_and_older_nodes_see_only_its_value() -> None:
    order = Order(count=2)
    received, _ = deliver(Order, encode(order))
    assert (received.id, received.model_fields_set) == (order.id, {"count"})
    assert unpack(encode(order)) == order.model_dump(mode="json")  # Release 0.12.0 decodes so.


def test_root_model_keeps_the_unset_fields_of_its_items() -> None:
    orders = RootModel[list[Order]]([Order(count=2)])
    received, _ = deliver(type(orders), encode(orders))
    assert received == orders
    assert received.model_dump(exclude_unset=True) == [{"count": 2}]


def test_command_of_an_older_caller_has_every_field_set() -> None:
    received, _ = deliver(Patch, pack_canonical(Patch(seats=2).model_dump()))
    assert received.model_fields_set == Patch.model_fields.keys()


class Abroad(Address):
    code: str = "XX"


class Move(BaseModel):
    to: Address
    origin: Abroad | None = None


def test_subclass_does_not_get_the_defaults_of_its_declared_base() -> None:
    assert deliver(Move, encode(Move(to=Abroad())))[0].to.code == "XX"


class Route(BaseModel):
    stops: list[Address]

    @field_serializer("stops")
    def sort_stops(self, stops: list[Address]) -> list[Address]:
        return sorted(stops, key=lambda stop: stop.city)


def test_serializer_that_reorders_objects_loses_none_of_their_fields() -> None:
    route = Route(stops=[Address(city="Oslo"), Address(city="Bern", code="3000")])
    received, _ = deliver(Route, encode(route))
    assert received.model_dump(exclude_unset=True) == route.model_dump(exclude_unset=True)


class Form(BaseModel):
    address: Address | None = None

    @model_validator(mode="before")
    @classmethod
    def drop_empty_values(cls, fields: Any) -> Any:
        return {name: value for name, value in fields.items() if value}


def test_unset_fields_are_sent_only_if_a_validator_would_notice_their_absence() -> None:
    received, _ = deliver(Form, encode(Form(address=Address())))
    assert received.model_dump(exclude_unset=True) == {"address": {}}
    assert unpack(encode(Form(address=Address(city="Oslo")))) == {"address": {"city": "Oslo"}}


class Strict(BaseModel, strict=True, extra="forbid"):
    at: datetime
    pair: tuple[int, int] = (1, 2)
    seats: int = 1


class StrictWithValidator(Strict):
    @model_validator(mode="before")
    @classmethod
    def accept(cls, fields: Any) -> Any:
        return fields


@pytest.mark.parametrize("kind", [Strict, StrictWithValidator])
def test_strict_model_works_and_stays_strict(replicas: Replicas, kind: Any) -> None:
    sent = kind(at=datetime(2030, 1, 2, tzinfo=UTC), pair=(3, 4))
    assert deliver(kind, encode(sent))[0] == sent
    plain = sent.model_dump(mode="json")
    replicas.store(row=plain | {"added": 1})
    assert replicas.read(kind)["row"].at == sent.at
    table = replicas.bind(TypedExtension("t", lambda *_: {}, command_type=kind))
    for seats in ("5", True, 5.0):
        with pytest.raises(Invalid, match="validation error"):
            table._table.call(pack(plain | {"seats": seats}))


@pytest.mark.parametrize("alias", ["serialization_alias", "validation_alias"])
def test_value_that_an_alias_would_lose_is_refused(replicas: Replicas, alias: str) -> None:
    kind = create_model("User", name=(str, Field("", **{alias: "userName"})))
    user = kind().model_copy(update={"name": "ann"})
    with pytest.raises(Invalid, match=r"User\.name cannot be read back"):
        encode(user)
    with pytest.raises(Invalid, match=r"User\.name cannot be read back"):
        replicas.change(kind, lambda _: {"ann": user})


@pytest.mark.parametrize("keys", [[10, 2], [2, 10], [-1, -2, 0], [10, 2, 3], [3, 10, 2]])
def test_integer_keys_keep_their_order_and_older_releases_can_read_them(keys: list[int]) -> None:
    sent = {key: key for key in keys}
    received, row = deliver(dict[int, int], encode(sent, dict[int, int]))
    assert list(received) == [int(key) for key in unpack(row)] == keys
    assert deliver(dict[int, int], row, CallRules.OLD)[0] == sent


def test_integer_keys_that_an_older_release_stored_are_sorted_as_numbers() -> None:
    assert list(deliver(dict[int, int], pack_canonical({"2": 0, "10": 0}))[0]) == [2, 10]


@pytest.mark.parametrize("rules", [CallRules.OLDEST, CallRules.OLD])
def test_call_that_every_member_runs_sorts_dicts_as_its_release_did(rules: CallRules) -> None:
    kind = dict[str, dict[int, int]]
    received, row = deliver(kind, encode({"z": {3: 0, 10: 0, 2: 0}, "a": {}}, kind), rules)
    assert list(received["z"]) == [2, 3, 10]
    assert row == pack({"a": {}, "z": {"10": 0, "2": 0, "3": 0}})


def test_other_containers_keep_their_order() -> None:
    value = OrderedDict(z=(1, MappingProxyType({"y": 1, "b": 2})), a=None)
    assert pack_in_order(value) == pack({"z": [1, {"y": 1, "b": 2}], "a": None})


def nest(depth: int) -> Any:
    return [nest(depth - 1)] if depth else 0


@pytest.mark.parametrize(
    "value",
    [{1: 2}, [2**63], {"a": float("nan")}, ["\udcff"], {"\udcff": 1}, {"a": {1}}, nest(200)],
)
def test_ordered_encoding_refuses_what_the_canonical_one_refuses(value: object) -> None:
    with pytest.raises(NotCanonical):
        pack_in_order(value)


class Plan(StrEnum):
    FREE = "free"


@dataclass
class Created:
    day: date = field(default_factory=date.today)


def define_row(holder: str, annotation: Any, factory: Any) -> Any:
    """Return a class whose objects in the list `items` have a field `added` with this factory."""
    added = Field(default_factory=factory)
    if holder == "model":
        item = create_model("Item", added=(annotation, added))
    elif holder == "pydantic dataclass":
        namespace = {"__annotations__": {"added": annotation}, "added": added}
        item = pydantic.dataclasses.dataclass(type("Item", (), namespace))
    else:
        is_init = holder != "init=False"
        declared = field(default_factory=factory, init=is_init)
        item = make_dataclass("Item", [("added", annotation, declared)])
    if "model" in holder:
        return create_model("Row", items=(list[item], ...))
    return make_dataclass("Row", [("items", list[item])])


HOLDERS = ["dataclass", "init=False", "pydantic dataclass", "model", "dataclass in a model"]
TIME = "2030-01-02T00:00:00"


@pytest.mark.parametrize("holder", HOLDERS)
@pytest.mark.parametrize(
    ("annotation", "factory", "stored"),
    [
        (UUID, uuid4, str(UUID(int=1))),
        (date, date.today, "2030-01-02"),
        (datetime, lambda: datetime.now(UTC).replace(microsecond=0), TIME),
        (int, lambda: int(time.time()), 1),
        (int, count().__next__, 1),
        (bool, lambda: random.random() < 0.5, True),
        (Created, Created, {"day": "2030-01-02"}),
    ],
    ids=["uuid4", "today", "second", "timestamp", "counter", "coin", "nested"],
)
def test_row_that_lacks_a_generated_field_cannot_be_read(
    replicas: Replicas, holder: str, annotation: Any, factory: Any, stored: Any
) -> None:
    replicas.store(old={"items": [{}]}, new={"items": [{"added": stored}]})
    kind = define_row(holder, annotation, factory)
    table = replicas.bind(TypedExtension("t", lambda *_: {}, row_type=kind))
    assert table.get("new") == table.get("new")
    with pytest.raises(HeroctlError, match=r"ext-t/old cannot be decoded.*Item\.added is not"):
        table.get("old")


@pytest.mark.parametrize("holder", HOLDERS)
@pytest.mark.parametrize(
    ("annotation", "factory"),
    [
        (list[str], lambda: ["read"]),
        (str, lambda: "free"),
        (Plan, lambda: Plan.FREE),
        (date, lambda: date(2030, 1, 2)),
        (Address, Address),
        (int, lambda: dt.time(9).hour),  # This is not the module `time`.
    ],
)
def test_constant_factory_fills_a_missing_field(
    replicas: Replicas, holder: str, annotation: Any, factory: Any
) -> None:
    replicas.store(old={"items": [{}]})
    assert replicas.read(define_row(holder, annotation, factory))["old"].items[0].added == factory()


def test_default_that_derives_from_other_fields_fills_a_missing_field(replicas: Replicas) -> None:
    class User(BaseModel):
        name: str
        login: str = Field(default_factory=lambda fields: fields["name"].lower())

    replicas.store(old={"name": "Ann"})
    assert replicas.read(User)["old"].login == "ann"


def test_result_that_lacks_a_generated_field_says_that_the_call_was_applied(
    replicas: Replicas,
) -> None:
    def apply(_: Mapping[str, Any], *__: object) -> Reply[Any, Any]:
        return Reply({"a": 1}, {"count": 1})

    replicas.bind(TypedExtension("t", apply))
    caller = TypedExtension("t", apply, result_type=Order).bind(replicas.nodes[-1])
    with pytest.raises(HeroctlError, match=r"was applied at revision 1.*Order\.id is not stored"):
        caller.call(None)


class Login(BaseModel):
    password: Annotated[str, AfterValidator(lambda text: f"hash of {text}")]


@dataclass
class Price:
    cents: int

    def __post_init__(self) -> None:
        self.cents *= 100


@dataclass
class Cart:
    prices: list[Price]


class Visit(BaseModel):
    loads: int = 0

    def model_post_init(self, _context: object) -> None:
        self.loads += 1


@pytest.mark.parametrize("value", [Login(password="p"), Cart([Price(2)]), Visit()])
def test_value_that_changes_at_each_load_is_refused(value: Any) -> None:
    with pytest.raises(Invalid, match="each time it is loaded"):
        encode(value)
    extension = TypedExtension("t", lambda *_: {"row": value}, row_type=type(value))
    arguments = Table("ext-t").view(), pack(None), CallStamp(1, 1, 1)
    with pytest.raises(ValueError, match=r"row row cannot be read back: .* each time it is loaded"):
        run_apply(extension.apply, *arguments)
    assert run_apply(extension._get_apply(CallRules.OLD), *arguments)[0]  # It may be in a log.


class Contact(BaseModel):
    email: Annotated[str, AfterValidator(str.lower)]


def test_validator_may_normalize_a_value_that_has_bypassed_it() -> None:
    contact = Contact(email="a").model_copy(update={"email": "Ann@example.org"})
    assert deliver(Contact, encode(contact))[0].email == "ann@example.org"
