"""Deferred dataclasses and patterns behave like the standard ones, and compile only when used."""

from __future__ import annotations

import copy
import dataclasses
import inspect
import re
from dataclasses import field
from typing import Any

import pytest

from heroctl_core.base.deferred import LazyPattern, dataclass


def declare(decorator: Any, options: dict[str, bool]) -> list[Any]:
    @decorator(**options)
    class Base:
        name: str
        secret: str = field(default="s", repr=False, compare=False)
        items: tuple[int, ...] = field(default_factory=tuple)
        count: int = field(default=3, init=False)

        def __post_init__(self) -> None:
            object.__setattr__(self, "name", self.name.upper())

    @decorator(**options)
    class Child(Base):
        extra: int = 1

    @dataclasses.dataclass(**options)
    class StandardChild(Base):
        extra: int = 1

    return [Child, StandardChild, Base]


def observe(cls: Any) -> list[object]:
    value = cls(name="a")
    results: list[object] = []
    for check in (
        lambda: (repr(value), str(inspect.signature(cls)), cls.__match_args__),
        lambda: repr(cls.__dataclass_params__),
        lambda: (value == cls(name="a", secret="t"), value == cls(name="b"), value == "a"),
        lambda: hash(value) == hash(cls(name="a")),
        lambda: dataclasses.astuple(copy.deepcopy(value)),
        lambda: dataclasses.astuple(dataclasses.replace(value, items=(1,))),
        lambda: cls("a").name,
        lambda: setattr(value, "name", "b"),
        lambda: delattr(value, "name"),
    ):
        try:
            results.append(check())
        except (TypeError, AttributeError) as error:
            results.append(type(error))
    return results


@pytest.mark.parametrize(
    "options",
    [
        {"frozen": True},
        {"frozen": True, "slots": True},
        {"frozen": True, "slots": True, "kw_only": True},
        {"frozen": True, "slots": True, "eq": False, "unsafe_hash": True},
        {"slots": True},
        {"slots": True, "eq": False},
    ],
)
def test_deferred_dataclass_behaves_like_a_standard_one(options: dict[str, bool]) -> None:
    expected = list(map(observe, declare(dataclasses.dataclass, options)))
    assert list(map(observe, declare(dataclass, options))) == expected


def test_only_used_methods_are_generated() -> None:
    cls = declare(dataclass, {"frozen": True, "slots": True})[-1]
    cls("a")
    assert inspect.isfunction(vars(cls)["__init__"])
    assert not any(inspect.isfunction(vars(cls)[n]) for n in ("__repr__", "__eq__", "__hash__"))


def test_pattern_is_compiled_on_first_use() -> None:
    assert LazyPattern("a+", re.IGNORECASE).sub("-", "bAab") == "b-b"
    invalid = LazyPattern("(")
    with pytest.raises(re.error):
        invalid.match("")
