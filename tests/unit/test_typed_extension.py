"""Typed extensions, and snapshots to and from file objects."""

from __future__ import annotations

import io
import json
from collections.abc import Mapping
from dataclasses import dataclass
from enum import Enum
from pathlib import Path
from typing import Any, Literal

import pytest
from pydantic import BaseModel

from heroctl_core import (
    CallStamp,
    Conflict,
    ControlPlane,
    Invalid,
    Refusal,
    TableView,
    Truncated,
    TypedExtension,
    UsageError,
    generate_key_file,
    restore,
)


class Color(Enum):
    RED = "red"


class Address(BaseModel):
    city: str


@dataclass
class Add:
    key: str
    amount: int


@dataclass
class Reset:
    key: str


@dataclass
class Profile:
    color: Color
    address: Address | None
    history: tuple[Add | Reset, ...]
    scores: dict[str, list[float]]
    plan: Literal["free", "paid"] = "free"


def count(rows: Mapping[str, int], command: Add | Reset, _: CallStamp) -> dict[str, int | None]:
    if isinstance(command, Reset):
        return {command.key: None}
    return {command.key: rows.get(command.key, 0) + command.amount}


def collect(rows: Mapping[str, list[int]], command: Add, _: CallStamp) -> dict[str, list[int]]:
    return {command.key: [*rows.get(command.key, []), command.amount]}


V1 = TypedExtension("counters", count, command_type=Add | Reset, row_type=int)
V2 = TypedExtension(
    "counters",
    collect,
    command_type=Add,
    row_type=list[int],
    serialize=lambda value: json.dumps(value).encode(),
    deserialize=json.loads,
    version=2,
    previous=V1,
    upgrade=lambda total, from_version: [from_version, total],
)
NO_ROWS = TableView("ext-counters", [{}] * 100_000, 0, 0)


def test_nested_values_survive_a_round_trip() -> None:
    store = TypedExtension(
        "store", lambda _, value, __: {"key": value}, command_type=Profile, row_type=Profile
    )
    profile = Profile(Color.RED, Address(city="Oslo"), (Add("a", 1), Reset("a")), {"x": [0.5]})
    changes = store.apply(NO_ROWS, store.encode_command(profile), CallStamp(1, 0, 1))
    assert store.decode_row(changes["key"]) == profile


def test_old_command_writes_the_same_row_on_old_and_new_nodes() -> None:
    """Otherwise nodes would diverge during a rolling upgrade, or when they replay their logs."""
    for extension in (V1, V2):
        stamp = CallStamp(1, 0, 1)
        assert extension.apply(NO_ROWS, V1.encode_command(Add("a", 5)), stamp) == {"a": b"\x05"}
        assert extension.apply(NO_ROWS, V2.encode_command(Add("a", 5)), stamp) == Refusal(
            "invalid", "the node does not have version 2 of extension counters"
        )


def test_rows_from_an_older_snapshot_are_upgraded(tmp_path: Path) -> None:
    key, archive = tmp_path / "key", io.BytesIO()
    generate_key_file(key)
    with ControlPlane.open(data_dir=tmp_path / "old", key_file=key, extensions=[V1]) as cp:
        for command in (Add("a", 5), Add("b", 7), Add("c", 1), Reset("c")):
            V1.bind(cp).call(command)
        for wrong in ("text", None, Add("a", "5")):
            with pytest.raises(Invalid, match="cannot store this command: expected"):
                V1.bind(cp).call(wrong)
        cp.snapshot.save(archive)
    saved = archive.getvalue()
    restore(io.BytesIO(saved), data_dir=tmp_path / "new", key_file=key, confirm_cluster="heroctl")
    with ControlPlane.open(data_dir=tmp_path / "new", key_file=key, extensions=[V2]) as cp:
        table = V2.bind(cp)
        table.call(Add("a", 2))
        with pytest.raises(Conflict, match="version 2 of extension counters wrote this row"):
            V1.bind(cp).call(Add("a", 1))
        with pytest.raises(Truncated):
            cp.snapshot.restore(io.BytesIO(saved[:-200]), confirm_cluster="heroctl")
        assert table.to_dict() == {"a": [1, 5, 2], "b": [1, 7]}
        cp.snapshot.restore(io.BytesIO(saved), confirm_cluster="heroctl")
        assert table.get("a") == [1, 5]
        assert not list(cp.spool_dir.glob("heroctl-*"))
        with pytest.raises(UsageError, match="not an open binary file"):
            cp.snapshot.save(io.StringIO())
        with pytest.raises(UsageError, match="not an open binary file"):
            cp.snapshot.restore(io.StringIO(), confirm_cluster="heroctl")
        with pytest.raises(UsageError, match="extension other is not registered"):
            TypedExtension("other", count).bind(cp)


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"row_type": set[str]}, "cannot be stored"),
        ({"serialize": json.dumps}, "both serialize and deserialize"),
        ({"version": 2, "upgrade": max}, "previous="),
        ({"version": 3, "previous": V1, "upgrade": max}, "previous="),
        ({"version": 2, "previous": V1}, "upgrade is not a plain function"),
        ({"after_restore": None}, "after_restore is not a function"),
    ],
)
def test_invalid_definition_is_refused(options: dict[str, Any], message: str) -> None:
    with pytest.raises(ValueError, match=message):
        TypedExtension("counters", count, **options)
