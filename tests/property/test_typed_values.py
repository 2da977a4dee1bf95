"""The commands, rows and results of a typed extension arrive as they were sent."""

from __future__ import annotations

import json
from collections.abc import Mapping
from dataclasses import dataclass, field, fields, is_dataclass, make_dataclass
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from enum import Enum
from typing import Annotated, Any, Literal, NamedTuple
from uuid import UUID, uuid4

from hypothesis import given
from hypothesis import strategies as st
from pydantic import BaseModel, ConfigDict, Field, create_model
from pydantic.alias_generators import to_camel

from heroctl_core import CallStamp, Reply, TypedExtension
from heroctl_core.state.extensions import run_apply
from heroctl_core.state.tables import Table


class Color(Enum):
    RED = "red"
    BLUE = "blue"


class Cat(BaseModel):
    kind: Literal["cat"] = "cat"
    lives: int = 9


class Dog(BaseModel):
    kind: Literal["dog"] = "dog"
    chip: UUID = Field(default_factory=uuid4)


@dataclass
class Fish:
    ages: dict[int, int]


class Kind(NamedTuple):
    """A type, and a strategy for its values."""

    annotation: Any
    values: st.SearchStrategy[Any]


INTEGERS = st.integers(-(2**63), 2**63 - 1)
TEXTS = st.text(max_size=3)
PETS = st.builds(Cat) | st.builds(Cat, lives=st.just(9)) | st.builds(Dog)
SCALARS = [
    Kind(int, INTEGERS),
    Kind(str, TEXTS),
    Kind(bool, st.booleans()),
    Kind(float, st.floats(allow_nan=False, allow_infinity=False)),
    Kind(UUID, st.uuids()),
    Kind(date, st.dates()),
    Kind(datetime, st.datetimes(timezones=st.sampled_from([None, UTC]))),
    Kind(timedelta, st.timedeltas(timedelta(-999), timedelta(999))),
    Kind(Decimal, st.decimals(-99, 99, places=2)),
    Kind(Color, st.sampled_from(Color)),
    Kind(Literal["free", "pro"], st.sampled_from(["free", "pro"])),
    Kind(frozenset[int], st.frozensets(INTEGERS, max_size=3)),
    Kind(Cat | Dog, PETS),
]
KEYS = [
    Kind(str, TEXTS),
    Kind(int, st.sampled_from([-10, -2, 0, 2, 9, 10, 100])),
    Kind(date, st.dates()),
]
TAGGED_UNION = Kind(Annotated[Cat | Dog, Field(discriminator="kind")], PETS)
FISH = st.builds(Fish, st.dictionaries(KEYS[1].values, INTEGERS))
MIXED_UNION = Kind(Cat | Fish | str, st.builds(Cat) | FISH | TEXTS)


@st.composite
def kinds(draw: st.DrawFn, depth: int, *, is_in_model: bool) -> Kind:
    shapes = ["scalar", "list", "tuple", "optional", "dict", "dataclass", "model", "model"]
    shape = draw(st.sampled_from(shapes)) if depth else "scalar"
    if shape == "scalar":
        return draw(st.sampled_from([*SCALARS, TAGGED_UNION if is_in_model else MIXED_UNION]))
    parts = kinds(depth - 1, is_in_model=is_in_model or shape == "model")
    if shape in ("dataclass", "model"):
        named = draw(st.dictionaries(st.sampled_from(["z_a", "b_b", "a_c"]), parts, min_size=1))
        return draw(models(named)) if shape == "model" else build_dataclass(named)
    item, values = draw(parts)
    if shape == "list":
        return Kind(list[item], st.lists(values, max_size=3))
    if shape == "tuple":
        return Kind(tuple[item, int], st.tuples(values, INTEGERS))
    if shape == "optional":
        return Kind(list[item] | None, st.none() | st.lists(values, max_size=1))
    key = draw(st.sampled_from(KEYS))
    entries = st.lists(st.tuples(key.values, values), max_size=4)
    return Kind(dict[key.annotation, item], entries.map(dict))


def build_dataclass(parts: dict[str, Kind]) -> Kind:
    declared = [(name, part.annotation) for name, part in parts.items()]
    kind = make_dataclass("Record", [*declared, ("id", UUID, field(default_factory=uuid4))])
    return Kind(kind, st.builds(kind, **{name: part.values for name, part in parts.items()}))


@st.composite
def models(draw: st.DrawFn, parts: dict[str, Kind]) -> Kind:
    has_aliases = draw(st.booleans())
    config = ConfigDict(
        strict=draw(st.booleans()),
        extra=draw(st.sampled_from(["ignore", "forbid", "allow"])),
        alias_generator=to_camel if has_aliases else None,
    )
    declared: dict[str, Any] = {
        "own_id": (UUID, Field(default_factory=uuid4)),
        "log": (list[int], Field(default_factory=list)),
    }
    required = {}
    optional = {"ownId" if has_aliases else "own_id": st.uuids()}
    for name, (annotation, values) in parts.items():
        key = to_camel(name) if has_aliases else name
        if draw(st.booleans()):
            declared[name], required[key] = (annotation, ...), values
        else:
            default = draw(values)
            declared[name], optional[key] = (annotation, default), values | st.just(default)
    kind = create_model("Model", __config__=config, **declared)

    def build(arguments: dict[str, Any], entries: list[int]) -> BaseModel:
        model: Any = kind(**arguments)
        model.log.extend(entries)  # The field stays unset.
        return model

    arguments = st.fixed_dictionaries(required, optional=optional)
    return Kind(kind, st.builds(build, arguments, st.lists(INTEGERS, max_size=1)))


def describe(value: Any, *, shows_unset: bool) -> Any:
    """Return a form of a value in which classes and the order of dicts count."""
    if isinstance(value, BaseModel):
        parts = [dict(value), sorted(value.model_fields_set) if shows_unset else None]
    elif is_dataclass(value):
        parts = [getattr(value, each.name) for each in fields(value)]
    elif isinstance(value, dict | list | tuple):
        parts = list(value.items() if isinstance(value, dict) else value)
    else:
        return type(value), value
    return type(value), [describe(part, shows_unset=shows_unset) for part in parts]


JSON = {"serialize": lambda plain: json.dumps(plain).encode(), "deserialize": json.loads}


@given(st.data(), kinds(3, is_in_model=False), st.sampled_from([{}, JSON]))
def test_values_arrive_as_they_were_sent(data: st.DataObject, kind: Kind, codec: Any) -> None:
    sent = data.draw(kind.values)
    received = []

    def apply(rows: Mapping[str, Any], command: Any, _: CallStamp) -> Reply[Any, Any]:
        received.append((command, rows.get("row")))
        return Reply({"row": [command]}, [command])

    stored_type = list[kind.annotation]  # None would mean no row and no result.
    types = {"command_type": kind.annotation, "row_type": stored_type, "result_type": stored_type}
    extension = TypedExtension("t", apply, **types, **codec)
    table = Table("ext-t")
    for _ in range(2):
        arguments = (table.view(), extension.encode_command(sent), CallStamp(1, 1, 1))
        changes, reply = run_apply(extension.apply, *arguments)
        table.put("row", changes["row"])

    command, read_by_apply = received[-1]
    assert describe(command, shows_unset=True) == describe(sent, shows_unset=True)
    row = extension.decode_row(changes["row"])
    for value in (read_by_apply, row, extension._decode_result(reply.result)):
        assert describe(value, shows_unset=False) == describe([sent], shows_unset=False)
