"""Typed extensions, the reports of their calls, and snapshots to and from file objects."""

from __future__ import annotations

import inspect
import io
import json
import tempfile
from collections.abc import Mapping
from dataclasses import dataclass
from enum import Enum
from pathlib import Path
from typing import Any, Literal
from uuid import UUID, uuid4

import pytest
from pydantic import BaseModel, Field, SecretStr

from heroctl_core import (
    CallStamp,
    Client,
    Conflict,
    ControlPlane,
    Invalid,
    Refusal,
    Reply,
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


@pytest.mark.process
def test_rows_from_an_older_snapshot_are_upgraded(tmp_path: Path) -> None:
    key = tmp_path / "key"
    archive = io.BytesIO()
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
        assert not list(cp._spool_dir.glob("heroctl-*"))
        with pytest.raises(UsageError, match="not an open binary file"):
            cp.snapshot.save(io.StringIO())
        with pytest.raises(UsageError, match="not an open binary file"):
            cp.snapshot.restore(io.StringIO(), confirm_cluster="heroctl")
        with pytest.raises(UsageError, match="extension other is not registered"):
            TypedExtension("other", count).bind(cp)


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"row_type": dict[float, str]}, "cannot be stored"),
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


class Tag(BaseModel, frozen=True):
    name: str


class Tagged(BaseModel):
    names: set[str]
    tags: dict[str, set[Tag]] | None


class Login(BaseModel):
    password: SecretStr


class Account(BaseModel):
    parent: Account | None
    logins: list[Login]


class Stamped(BaseModel):
    token: UUID = Field(default_factory=uuid4, exclude=True)


@pytest.mark.parametrize(
    ("model", "message"),
    [
        (Tagged, "Tagged.tags holds a set of models"),
        (Account, "Login.password holds a secret"),
        (Stamped, "Stamped.token is excluded"),
    ],
)
def test_model_that_would_diverge_or_lose_data_is_refused(model: type, message: str) -> None:
    with pytest.raises(ValueError, match=message):
        TypedExtension("store", count, row_type=model)


def test_command_of_another_class_is_refused_rather_than_converted() -> None:
    @dataclass
    class Nothing:
        pass

    @dataclass
    class AddLater(Add):
        delay_s: int

    for declared, command in ((Nothing, "text"), (Add, AddLater("a", 1, 60))):
        with pytest.raises(Invalid, match=f"expected {declared.__name__}"):
            TypedExtension("store", count, command_type=declared).encode_command(command)


def test_text_enum_in_a_text_field_is_stored_as_its_value() -> None:
    key = Enum("Key", {"A": "a"}, type=str).A
    assert V1.encode_command(Add(key, 1)) == V1.encode_command(Add("a", 1))


@pytest.mark.process
def test_row_that_cannot_be_read_back_is_not_written(tmp_path: Path) -> None:
    """A later command that reads such a row would raise, which can stop every node."""

    class Renamed(BaseModel):
        user_name: str = Field(serialization_alias="userName")

    store = TypedExtension(
        "store", lambda _, name, __: {"key": Renamed(user_name=name)}, row_type=Renamed
    )
    with ControlPlane.open(data_dir=tmp_path, extensions=[store]) as cp:
        with pytest.raises(Invalid, match="cannot be read back"):
            store.bind(cp).call("ann")
        assert store.bind(cp).to_dict() == {}


@pytest.mark.process
def test_file_in_the_wrong_mode_is_refused(tmp_path: Path) -> None:
    key = tmp_path / "key"
    path = tmp_path / "archive"
    generate_key_file(key)
    with (
        ControlPlane.open(data_dir=tmp_path / "node", key_file=key, socket=True) as node,
        Client(f"unix:{node.config.socket_path()}") as client,
        path.open("wb") as write_only,
        path.open("rb") as read_only,
        tempfile.NamedTemporaryFile("w+", dir=tmp_path) as text,
    ):
        for cp in (node, client):
            for target in (read_only, text):
                with pytest.raises(UsageError, match="target is not an open binary file"):
                    cp.snapshot.save(target)
            for source in (write_only, text):
                with pytest.raises(UsageError, match="source is not an open binary file"):
                    cp.snapshot.restore(source, confirm_cluster="heroctl")
            with pytest.raises(UsageError, match=r"seek\(0\)"):
                cp.snapshot.restore(read_only, confirm_cluster="heroctl")


def apply(rows: Any, command: str, _: object) -> Any:
    if command == "missing row":
        return rows["nothing"]
    if command == "library":
        return json.loads("{")
    return {"a": "no integer"} if command == "wrong row" else Reply({}, 5)


@pytest.mark.process
def test_call_shows_its_result_and_the_line_of_its_exception(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    extension = TypedExtension("t", apply, row_type=int)
    _, first_line = inspect.getsourcelines(apply)
    with ControlPlane.open(data_dir=tmp_path, extensions=[extension]) as cp:
        table = extension.bind(cp)
        assert repr(table.call("")) == "CallResult(revision=1, result=5)"
        for command, offset in (("missing row", 2), ("library", 4), ("wrong row", 0)):
            caplog.clear()
            with pytest.raises(Invalid):
                table.call(command)
            assert f"in {__file__}, line {first_line + offset}" in caplog.text
