"""Tuples, sets, durations and dicts with other keys than text in a typed extension."""

from __future__ import annotations

from dataclasses import dataclass, field
from datetime import date, timedelta
from enum import Enum
from typing import Any

import pytest
from pydantic import BaseModel, Field

from heroctl_core.base.codec import pack_canonical, unpack
from heroctl_core.base.typed.plain_values import build_converter


class Color(Enum):
    RED = 1
    BLUE = 2


@dataclass(frozen=True)
class Group:
    ids: frozenset[int] = field(repr=False)


class Model(BaseModel):
    groups: dict[int, list[set[int]]] = Field(alias="Groups")


def encode(kind: Any, value: object) -> bytes:
    return pack_canonical(build_converter(kind).dump(value))


@pytest.mark.parametrize(
    ("kind", "value"),
    [
        (tuple[int, str, date], (1, "a", date(2030, 1, 2))),
        (tuple, (1, "a")),
        (set[str], {"a"}),
        (frozenset[tuple[int, Color]], frozenset({(1, Color.RED)})),
        (set[str] | tuple[str, str], ("set", "a")),
        (timedelta, timedelta.max),
        (timedelta | None, timedelta(microseconds=-1)),
        (dict[int, timedelta], {-1: timedelta(0), 2: timedelta(1), 10: timedelta(2)}),
        (dict[Color, int], {Color.RED: 1}),
        (dict[date, int], {date(2030, 1, 2): 1}),
        (Model, Model(Groups={1: [{2}]})),
    ],
)
def test_value_is_read_back(kind: Any, value: object) -> None:
    assert repr(build_converter(kind).load(unpack(encode(kind, value)))) == repr(value)


@pytest.mark.parametrize(
    ("kind", "wrap"),
    [
        (set[int], lambda ids: ids),
        (set[Group], lambda ids: {Group(frozenset(ids)), Group(frozenset([4]))}),
        (Model, lambda ids: Model(Groups={1: [ids]})),
    ],
)
def test_encoding_of_a_set_does_not_depend_on_its_iteration_order(kind: Any, wrap: Any) -> None:
    first = set([0, 8])  # noqa: C405 - their hashes collide, so the order of insertion shows
    second = set([8, 0])  # noqa: C405
    assert list(first) != list(second)
    assert encode(kind, wrap(first)) == encode(kind, wrap(second))


@pytest.mark.parametrize(
    ("kind", "value"),
    [(tuple[int, int], (1,)), (set[str], "ab"), (timedelta, 5), (dict[int, int], {"1": 1})],
)
def test_value_of_another_type_is_refused(kind: Any, value: object) -> None:
    with pytest.raises(TypeError, match="expected"):
        encode(kind, value)


@dataclass
class Cached:
    seen: set[str] = field(default_factory=set, init=False, compare=False)


def test_cache_field_is_not_stored_because_the_previous_release_could_not_load_it() -> None:
    value = Cached()
    value.seen.add("a")
    assert encode(Cached, value) == pack_canonical({})
