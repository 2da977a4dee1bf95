"""The types of a typed extension must agree with its `apply` function."""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Literal, assert_type

from heroctl_core import (
    AsyncClient,
    CallStamp,
    Cluster,
    Extension,
    Refusal,
    Reply,
    TableView,
    TypedExtension,
    TypedTable,
    Written,
)


@dataclass
class Add:
    amount: int


@dataclass
class Reset:
    pass


def count(rows: Mapping[str, int], command: Add | Reset, _: CallStamp) -> Reply[int, str] | Refusal:
    if isinstance(command, Reset):
        return Reply({"value": None}, "reset")
    return Reply({"value": rows["value"] + command.amount}, "added")


def note(rows: Mapping[str, list[str]], word: Literal["a"], _: CallStamp) -> dict[str, list[str]]:
    return {"words": [*rows["words"], word]}


def echo(_rows: TableView, payload: bytes, _stamp: CallStamp) -> Reply[bytes, bytes]:
    return Reply({}, payload)


ECHO = Extension("echo", echo)
COUNTER = TypedExtension("a", count, command_type=Add | Reset, row_type=int, result_type=str)
NOTES = TypedExtension("b", note, command_type=Literal["a"], row_type=list[str], after_save=print)

TypedExtension("a", count, row_type=str)  # type: ignore[arg-type]
TypedExtension("a", count, row_type=Add | Reset)  # type: ignore[arg-type]
TypedExtension("a", count, command_type=int)  # type: ignore[arg-type]
TypedExtension("b", note, row_type=list[int])  # type: ignore[arg-type]
TypedExtension("b", note, after_restor=print)  # type: ignore[call-arg]


def use(cp: Cluster) -> Written:
    assert_type(cp.extensions["echo"].call(b"").result, bytes | None)
    assert_type(COUNTER.bind(cp).call(Add(1)).result, str)
    assert_type(COUNTER.bind(cp).follow()["value"], int)
    notes: TypedTable[Literal["a"], list[str]] = NOTES.bind(cp)
    return notes.call("a")


async def use_asynchronously(client: AsyncClient) -> None:
    assert_type((await COUNTER.bind(client).call(Reset())).result, str)
    assert_type((await COUNTER.bind(client).follow())["value"], int)
