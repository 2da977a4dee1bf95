"""Two releases of a typed extension share one table, and only the newer one knows a field."""

from __future__ import annotations

import json
from collections.abc import Iterator, Mapping
from contextlib import closing
from copy import deepcopy
from dataclasses import dataclass, field, make_dataclass, replace
from itertools import count
from typing import Annotated, Any, Literal

import pytest
from pydantic import (
    AfterValidator,
    AliasChoices,
    BaseModel,
    ConfigDict,
    Field,
    RootModel,
    create_model,
    model_validator,
)
from pydantic.alias_generators import to_camel
from typing_extensions import TypedDict

from heroctl_core import CallStamp, Conflict, HeroctlError, Invalid, Reply, TypedExtension, limits
from heroctl_core.base.codec import pack, pack_canonical, unpack
from heroctl_core.state.call_effects import run_call
from heroctl_core.state.commands import CallExtension
from heroctl_core.state.envelope import Envelope, encode, replace_command
from heroctl_core.state.extensions import CallRules, Extension, run_apply
from heroctl_core.state.machine import StateMachine
from heroctl_core.state.outcome import Stamp
from heroctl_core.state.tables import Table
from tests.harness.in_memory.replicas import Replicas
from tests.harness.work import count_calls


@pytest.fixture
def replicas() -> Iterator[Replicas]:
    with closing(Replicas()) as replicas:
        yield replicas


@dataclass
class User:
    visits: int = 0


@dataclass(frozen=True, slots=True)
class FrozenUser:
    visits: int = 0


class UserModel(BaseModel):
    visits: int = 0


class ForbiddingUser(BaseModel, extra="forbid", frozen=True):
    visits: int = 0


class AllowingUser(BaseModel, extra="allow"):
    visits: int = 0


class FilteringUser(BaseModel):
    visits: int = 0

    @model_validator(mode="before")
    @classmethod
    def drop_other_fields(cls, fields: dict[str, Any]) -> dict[str, Any]:
        for name in fields.keys() - {"visits"}:
            del fields[name]
        return fields


USERS = [User, FrozenUser, UserModel, ForbiddingUser, FilteringUser]
PAID = {"visits": 1, "plan": "paid"}
PAID_AGAIN = {"visits": 2, "plan": "paid"}


def copy_with(value: Any, **changes: Any) -> Any:
    if isinstance(value, BaseModel):
        return value.model_copy(update=changes)
    return replace(value, **changes)


def set_in_place(value: Any, **changes: Any) -> Any:
    for name, each in changes.items():
        object.__setattr__(value, name, each)
    return value


@pytest.mark.parametrize("kind", [*USERS, AllowingUser])
@pytest.mark.parametrize("update", [copy_with, set_in_place])
def test_changed_row_keeps_an_unknown_field(replicas: Replicas, kind: type, update: Any) -> None:
    replicas.store(ann=PAID)
    replicas.change(kind, lambda rows: {"ann": update(rows["ann"], visits=2)})
    assert replicas.read() == {"ann": PAID_AGAIN}


@pytest.mark.parametrize("kind", USERS)
def test_row_that_is_overwritten_unread_keeps_it(replicas: Replicas, kind: type) -> None:
    """A caller may read a row, and send a changed copy in its command."""
    replicas.store(ann=PAID, damaged="text")
    replicas.change(kind, lambda _: dict.fromkeys(("ann", "bob", "damaged"), kind(visits=2)))
    assert replicas.read() == {"ann": PAID_AGAIN, "bob": {"visits": 2}, "damaged": {"visits": 2}}


@dataclass
class CheckedUser:
    visits: int

    def __post_init__(self) -> None:
        assert self.visits >= 0


def test_row_that_its_class_rejects_can_be_overwritten(replicas: Replicas) -> None:
    replicas.store(ann={"visits": -1})
    replicas.change(CheckedUser, lambda _: {"ann": CheckedUser(2)})
    assert replicas.read() == {"ann": {"visits": 2}}


def test_largest_overwrite_depends_only_on_its_own_rows() -> None:
    changes = {str(number): User() for number in range(limits.TRANSACTION_OPERATIONS)}
    extension = TypedExtension("t", lambda *_: changes, row_type=User)
    call = CallExtension("t", 1, pack_canonical(None))
    run = run_call(extension, call, Table("ext-t"), CallStamp(1, 1, 1))
    assert len(run.effects.changes) == len(changes)
    assert run.effects.fingerprint is None


@dataclass
class Tag:
    text: str

    def __post_init__(self) -> None:
        self.text = self.text.lower()


@dataclass
class Tags:
    objects: list[Tag]
    texts: list[str]

    def __post_init__(self) -> None:
        self.texts = [text.lower() for text in self.texts]


def test_reading_a_list_that_loading_changes_takes_linear_work() -> None:
    extension = TypedExtension("t", lambda rows, *_: {"row": rows["row"]}, row_type=Tags)

    def count_work(length: int) -> int:
        texts = [f"TAG{number}" for number in range(length)]
        table = Table("ext-t")
        table.put("row", pack_canonical({"objects": [{"text": t} for t in texts], "texts": texts}))
        arguments = (table.view(), pack_canonical(None), CallStamp(1, 1, 1))
        return count_calls(lambda: run_apply(extension.apply, *arguments))

    assert count_work(200) < 2.2 * count_work(100)


@pytest.mark.parametrize("kind", USERS)
def test_every_reader_skips_it(replicas: Replicas, kind: type) -> None:
    replicas.store(ann=PAID)
    extension = TypedExtension("t", lambda *_: {}, row_type=kind)
    table = replicas.bind(extension)
    assert table.get("ann") == extension.decode_row(pack_canonical(PAID)) == kind(visits=1)
    assert table.to_dict() == {"ann": kind(visits=1)}
    with table.follow() as cache:
        assert dict(cache) == {"ann": kind(visits=1)}


def test_deleted_row_takes_its_unknown_fields_along(replicas: Replicas) -> None:
    replicas.store(ann=PAID)
    replicas.change(User, lambda _: {"ann": None})
    replicas.change(User, lambda _: {"ann": User(2)})
    assert replicas.read() == {"ann": {"visits": 2}}


@pytest.mark.parametrize("kind", USERS)
@pytest.mark.parametrize("order", [("ann", "bob"), ("bob", "ann")])
def test_fields_move_with_their_row(replicas: Replicas, kind: type, order: tuple[str, str]) -> None:
    first, second = order
    replicas.store(ann=PAID, bob={"visits": 5})
    replicas.change(kind, lambda rows: {first: rows[second], second: rows[first]})
    assert replicas.read() == {"ann": {"visits": 5}, "bob": PAID}
    replicas.change(kind, lambda rows: {"bob": None, "eve": set_in_place(rows["bob"], visits=2)})
    assert replicas.read() == {"ann": {"visits": 5}, "eve": PAID_AGAIN}


def define_holder(holder: str, annotation: Any) -> Any:
    """Return a class with one field, `part`."""
    if holder == "dataclass":
        return make_dataclass("Holder", [("part", annotation)])
    return create_model("Holder", part=(annotation, ...), __config__=ConfigDict(extra=holder))


NESTINGS = [
    ("dataclass", User),
    ("dataclass", UserModel),
    ("dataclass", ForbiddingUser),
    ("ignore", User),
    ("ignore", ForbiddingUser),
    ("forbid", User),
    ("forbid", ForbiddingUser),
]


@pytest.mark.parametrize(("holder", "kind"), NESTINGS)
def test_nested_copies_are_matched_by_field_name_and_key(
    replicas: Replicas, holder: str, kind: Any
) -> None:
    def visit(rows: Mapping[str, Any]) -> Any:
        users = {"ann": copy_with(rows["a"].part["ann"], visits=2), "eve": kind(), "none": None}
        return {"a": copy_with(rows["a"], part=users)}

    replicas.store(
        a={"part": {"ann": PAID, "bob": {"visits": 1}, "none": {"visits": 1}}, "owner": "x"}
    )
    replicas.change(define_holder(holder, dict[str, kind | None]), visit)
    users = {"ann": PAID_AGAIN, "eve": {"visits": 0}, "none": None}
    assert replicas.read() == {"a": {"part": users, "owner": "x"}}


@pytest.mark.parametrize(("holder", "kind"), NESTINGS)
def test_list_items_are_never_matched_by_position(
    replicas: Replicas, holder: str, kind: Any
) -> None:
    def reorder(rows: Mapping[str, Any]) -> Any:
        first, second, third = rows["a"].part
        items = [kind(visits=9), third, set_in_place(first, visits=7)]
        items += [copy_with(second), copy_with(second, visits=8)]
        return {"a": copy_with(rows["a"], part=items)}

    replicas.store(a={"part": [{"visits": number, "plan": str(number)} for number in range(3)]})
    replicas.change(define_holder(holder, list[kind]), reorder)
    assert replicas.read()["a"]["part"] == [
        {"visits": 9},
        {"visits": 2, "plan": "2"},
        {"visits": 7, "plan": "0"},
        {"visits": 1, "plan": "1"},
        {"visits": 8},
    ]


@pytest.mark.parametrize(("holder", "kind"), NESTINGS)
def test_deep_copy_keeps_the_fields_of_unchanged_list_items(
    replicas: Replicas, holder: str, kind: Any
) -> None:
    def append_to_copy(rows: Mapping[str, Any]) -> Any:
        row = deepcopy(rows["a"])
        row.part.append(kind(visits=9))
        return {"a": row}

    items = [{"visits": 1, "plan": "a"}, {"visits": 1, "plan": "b"}, {"visits": 2, "plan": "c"}]
    replicas.store(a={"part": items})
    replicas.change(define_holder(holder, list[kind]), append_to_copy)
    assert replicas.read()["a"]["part"] == [*items, {"visits": 9}]


def test_copy_of_one_of_several_equal_items_is_refused(replicas: Replicas) -> None:
    replicas.store(a=[{"visits": 1, "plan": "a"}, {"visits": 1, "plan": "b"}])
    with pytest.raises(Conflict, match="could lose the stored field 'plan'"):
        replicas.change(list[User], lambda rows: {"a": deepcopy(rows["a"])[1:]})


@pytest.mark.parametrize("kind", USERS)
@pytest.mark.parametrize(
    "change",
    [
        lambda rows, _: {"a": [copy_with(rows["a"][0], visits=2)]},
        lambda rows, _: {"b": [copy_with(rows["a"][0])], "a": None},
        lambda _, kind: {"b": [kind(visits=2)], "a": []},
    ],
    ids=["changed list item", "moved copy", "overwritten unread"],
)
def test_call_that_may_replace_an_object_by_its_copy_is_refused(
    replicas: Replicas, kind: Any, change: Any
) -> None:
    replicas.store(a=[PAID])
    with pytest.raises(Conflict, match=f"field 'plan', which {kind.__name__} lacks on this node"):
        replicas.change(list[kind], lambda rows: change(rows, kind))
    assert replicas.read() == {"a": [PAID]}


def test_older_code_can_add_and_remove_objects_in_separate_calls(replicas: Replicas) -> None:
    """After a rollback, no node knows the field."""
    replicas.store(a=[PAID, PAID_AGAIN])
    replicas.change(list[User], lambda rows: {"a": [*rows["a"], User(3)]})
    replicas.change(list[User], lambda rows: {"a": rows["a"][1:]})
    replicas.change(list[User], lambda rows: {"b": [User(len(rows["a"]))]})
    assert replicas.read() == {"a": [PAID_AGAIN, {"visits": 3}], "b": [{"visits": 2}]}


def test_new_item_gets_no_fields_from_an_equal_one_that_stays(replicas: Replicas) -> None:
    replicas.store(a=[PAID])
    replicas.change(list[User], lambda rows: {"a": [User(1), *rows["a"]]})
    assert replicas.read() == {"a": [{"visits": 1}, PAID]}


def test_list_that_is_sorted_and_filtered_on_loading_keeps_each_field_with_its_item(
    replicas: Replicas,
) -> None:
    def rank(users: list[UserModel]) -> list[UserModel]:
        return sorted([user for user in users if user.visits], key=lambda user: user.visits)

    users = [{"visits": number, "plan": str(number)} for number in range(4)]
    replicas.store(a={"part": users[:0:-1]}, b={"part": users})
    replicas.change(define_holder("ignore", Annotated[list[UserModel], AfterValidator(rank)]), dict)
    assert replicas.read() == {"a": {"part": users[1:]}, "b": {"part": users[1:]}}


def test_list_item_that_is_normalized_on_loading_keeps_its_field(replicas: Replicas) -> None:
    replicas.store(a=[{"visits": "1", "plan": "paid"}])
    replicas.change(list[UserModel], dict)
    assert replicas.read() == {"a": [PAID]}


def test_member_of_a_union_keeps_its_fields_and_passes_none_to_another(replicas: Replicas) -> None:
    replicas.store(a=["User", PAID], b=["User", PAID], c=["list", [["UserModel", PAID]]])
    replicas.store(d=["FrozenUser", PAID])
    replicas.change(
        User | FrozenUser | list[UserModel | str],
        lambda rows: {**rows, "a": User(2), "b": FrozenUser(2), "c": [*rows["c"], "list"]},
    )
    assert replicas.read() == {
        "a": ["User", PAID_AGAIN],
        "b": ["FrozenUser", {"visits": 2}],
        "c": ["list", [["UserModel", PAID], ["str", "list"]]],
        "d": ["FrozenUser", PAID],
    }


class Text(BaseModel, extra="forbid"):
    kind: Literal["text"] = "text"
    text: str = ""


class Link(BaseModel, extra="forbid"):
    kind: Literal["link"] = "link"


class Visitor(ForbiddingUser):
    name: str = ""


class Totals(TypedDict):
    visits: int


class CamelUser(BaseModel, alias_generator=to_camel):
    best_friend: UserModel


@pytest.mark.parametrize(
    ("annotation", "stored"),
    [
        (Annotated[Text | Link, Field(discriminator="kind")], {"kind": "text", "text": "", "x": 1}),
        (ForbiddingUser | Visitor, PAID | {"name": "ann"}),
        (RootModel[list[ForbiddingUser]], [PAID]),
        (dict[int, UserModel], {"7": PAID}),
        (tuple[str, UserModel], ["ann", PAID]),
        (list[Totals], [PAID]),
        (CamelUser, {"bestFriend": PAID, "lastSeen": 3}),
    ],
    ids=["tagged union", "union", "root model", "int keys", "tuple", "TypedDict", "aliases"],
)
def test_fields_are_kept_in_the_types_of_pydantic(
    replicas: Replicas, annotation: Any, stored: Any
) -> None:
    replicas.store(a={"part": stored})
    replicas.change(define_holder("ignore", annotation), dict)
    assert replicas.read() == {"a": {"part": stored}}


def test_forbidding_union_loads_the_member_that_knows_most_fields(replicas: Replicas) -> None:
    replicas.store(a={"part": PAID | {"name": "ann"}})
    holder = define_holder("forbid", ForbiddingUser | Visitor)
    assert replicas.read(holder)["a"].part == Visitor(visits=1, name="ann")


def test_forbidding_model_still_refuses_a_wrong_value(replicas: Replicas) -> None:
    replicas.store(a={"visits": "many", "plan": "paid"})
    with pytest.raises(HeroctlError, match="valid integer"):
        replicas.read(ForbiddingUser)


def test_entries_that_code_removes_on_purpose_stay_removed(replicas: Replicas) -> None:
    def forget(rows: Mapping[str, Any]) -> Any:
        del rows["a"].part["ann"].plan
        return dict(rows)

    def drop_idle(users: dict[str, AllowingUser]) -> dict[str, AllowingUser]:
        return {name: user for name, user in users.items() if user.visits}

    replicas.store(a={"part": {"ann": PAID, "idle": {"visits": 0}}, "owner": "x"})
    annotation = Annotated[dict[str, AllowingUser], AfterValidator(drop_idle)]
    replicas.change(define_holder("ignore", annotation), forget)
    assert replicas.read() == {"a": {"part": {"ann": {"visits": 1}}, "owner": "x"}}


@dataclass
class Account:
    owner: User = field(default_factory=User, init=False)
    balance: int = field(default=0, init=False)


def test_field_outside_the_constructor_is_not_taken_for_unknown(replicas: Replicas) -> None:
    replicas.store(a={"owner": PAID, "balance": 0, "limit": 5})
    replicas.change(Account, dict)
    assert replicas.read() == {"a": {"owner": PAID, "limit": 5}}


class MigratingUser(BaseModel):
    visits: int = 0

    @model_validator(mode="before")
    @classmethod
    def rename_hits(cls, fields: dict[str, Any]) -> dict[str, Any]:
        return fields | {"visits": fields["hits"]} if "hits" in fields else fields


class AliasedUser(BaseModel):
    visits: int = Field(0, validation_alias=AliasChoices("visits", "hits"))


@pytest.mark.parametrize("kind", [MigratingUser, AliasedUser])
def test_former_field_is_dropped_and_does_not_undo_a_change(replicas: Replicas, kind: type) -> None:
    replicas.store(ann={"hits": 1, "plan": "paid"})
    replicas.change(kind, lambda rows: {"ann": copy_with(rows["ann"], visits=2)})
    assert replicas.read() == {"ann": PAID_AGAIN}


def test_copy_of_a_list_item_may_drop_its_former_field(replicas: Replicas) -> None:
    replicas.store(a=[{"hits": 0}])
    replicas.change(list[MigratingUser], lambda rows: {"a": [copy_with(rows["a"][0], visits=2)]})
    assert replicas.read() == {"a": [{"visits": 2}]}


def test_copy_keeps_its_fields_when_the_order_of_integer_keys_changes(replicas: Replicas) -> None:
    replicas.store(a={"2": PAID})
    replicas.change(dict[int, User], lambda _: {"a": {10: User(), 2: User(2)}})
    assert replicas.read() == {"a": {"10": {"visits": 0}, "02": PAID_AGAIN}}


def test_model_that_loads_differently_each_time_changes_nothing(replicas: Replicas) -> None:
    loads = count()
    replicas.store(a={"part": 0, "plan": "paid"})
    annotation = Annotated[int, AfterValidator(lambda _: next(loads))]
    with pytest.raises(Invalid, match="each time it is loaded"):
        replicas.change(define_holder("ignore", annotation), dict)
    assert replicas.read() == {"a": {"part": 0, "plan": "paid"}}


def test_custom_format_keeps_unknown_fields(replicas: Replicas) -> None:
    codec = {"serialize": lambda value: json.dumps(value).encode(), "deserialize": json.loads}
    replicas.change(Any, lambda _: {"ann": PAID}, **codec)
    replicas.change(User, lambda rows: {"ann": replace(rows["ann"], visits=2)}, **codec)
    assert json.loads(replicas.replicator.machine.get("ext-t", "ann")) == PAID_AGAIN


def test_row_with_a_lossy_alias_is_still_refused(replicas: Replicas) -> None:
    class Renamed(BaseModel, extra="forbid"):
        user_name: str = Field("", serialization_alias="userName")

    with pytest.raises(Invalid, match="cannot be read back"):
        replicas.change(Renamed, lambda _: {"a": Renamed(user_name="ann")})


def test_upgrade_that_reuses_an_object_keeps_its_fields(replicas: Replicas) -> None:
    replicas.store(ann=PAID)
    first = TypedExtension("t", lambda *_: {}, row_type=User)
    versions = {"version": 2, "previous": first, "upgrade": lambda user, _: [user]}
    replicas.change(list[User], dict, **versions)
    assert replicas.replicator.machine.get("ext-t", "ann").endswith(pack([PAID]))


def test_upgrade_may_drop_unknown_fields(replicas: Replicas) -> None:
    replicas.store(ann=[PAID])
    first = TypedExtension("t", lambda *_: {}, row_type=list[User])
    upgrade = {"upgrade": lambda users, _: [User(10 * user.visits) for user in users]}
    replicas.change(list[User], dict, version=2, previous=first, **upgrade)
    assert replicas.replicator.machine.get("ext-t", "ann").endswith(pack([{"visits": 10}]))


@pytest.mark.parametrize("kind", USERS)
def test_results_cross_releases_in_both_directions(replicas: Replicas, kind: type) -> None:
    def visit(rows: Mapping[str, Any], *_: object) -> Reply[Any, Any]:
        user = copy_with(rows["ann"], visits=2)
        return Reply({"ann": user}, user)

    replicas.store(ann=PAID)
    old = TypedExtension("t", visit, row_type=kind, result_type=kind)
    assert replicas.bind(old).call(None).result == kind(visits=2)
    assert TypedExtension("t", visit).bind(replicas.nodes[-1]).call(None).result == PAID_AGAIN


def send_command(replicas: Replicas, command_type: Any, plain: Any) -> None:
    """Send the plain data of a command to a node that stores each command as a row."""
    types = {"command_type": command_type, "row_type": command_type}
    replicas.bind(TypedExtension("t", lambda _, command, __: {"a": command}, **types))
    replicas.nodes[-1].extensions["t"].call(pack_canonical(plain))


@pytest.mark.parametrize(
    ("command_type", "plain", "message"),
    [
        (User, PAID, "unknown field 'plan' in User"),
        (UserModel, PAID, "unknown field 'plan' in UserModel"),
        (ForbiddingUser, PAID, "unknown field 'plan' in ForbiddingUser"),
        (MigratingUser, {"hits": 1, "plan": "paid"}, "unknown field 'plan' in MigratingUser"),
        (Account, {"owner": PAID}, "unknown field 'plan' in User"),
        (define_holder("ignore", list[User]), {"part": [PAID]}, "unknown field 'plan' in User"),
        (User | UserModel, ["Reset", {}], "unknown class 'Reset', expected User or UserModel"),
    ],
)
def test_command_with_an_unknown_name_is_refused(
    replicas: Replicas, command_type: Any, plain: Any, message: str
) -> None:
    with pytest.raises(Invalid, match=f"cannot apply this command: {message};"):
        send_command(replicas, command_type, plain)
    assert replicas.read() == {}


@pytest.mark.parametrize(
    ("command_type", "plain", "stored"),
    [
        (AllowingUser, PAID, PAID),
        (UserModel, {}, {"visits": 0}),
        (AliasedUser, {"hits": 1}, {"visits": 1}),
        (MigratingUser, {"hits": 1}, {"visits": 1}),
        (MigratingUser, {"hits": 0}, {"visits": 0}),
    ],
)
def test_command_whose_fields_are_all_read_is_accepted(
    replicas: Replicas, command_type: Any, plain: Any, stored: Any
) -> None:
    send_command(replicas, command_type, plain)
    assert replicas.read() == {"a": stored}


def test_call_that_every_member_runs_changes_the_same_bytes_as_older_releases() -> None:
    """They ignore these fields, and apply the same log during an upgrade."""

    def visit(rows: Mapping[str, UserModel], command: UserModel, _: CallStamp) -> Any:
        return {"ann": copy_with(rows["ann"], visits=command.visits)}

    machine = StateMachine()
    calls = [
        (Extension("t", lambda _, payload, __: {"ann": payload}), PAID),
        (TypedExtension("t", visit, command_type=UserModel, row_type=UserModel), PAID_AGAIN),
    ]
    for index, (extension, plain) in enumerate(calls, 1):
        machine.register([extension])
        call = CallExtension("t", 1, pack_canonical(plain))
        command = encode(Envelope(bytes([index]) * 16, 1, "", "", call))
        machine.apply(replace_command(command, call), Stamp(index, 1))
    assert unpack(machine.get("ext-t", "ann")) == {"visits": 2}


def test_older_command_needs_only_its_own_version_until_a_newer_one_writes(
    replicas: Replicas,
) -> None:
    def record_version(_: object, key: str, stamp: CallStamp) -> dict[str, int]:
        return {key: stamp.version}

    first = TypedExtension("t", record_version)
    second = TypedExtension("t", record_version, version=2, previous=first, upgrade=lambda n, _: n)
    not_upgraded = replicas.bind(first)
    upgraded = replicas.bind(second)
    older_caller = first.bind(replicas.nodes[-1])
    older_caller.call("a")
    assert not_upgraded.get("a") == 1
    upgraded.call("b")
    older_caller.call("c")
    assert upgraded.to_dict() == {"a": 1, "b": 2, "c": 1}
    assert replicas.replicator.machine.get_extension_version("ext-t") == 2


@pytest.mark.parametrize("kind", [User, UserModel])
def test_row_without_unknown_fields_costs_no_more_work_per_object(kind: Any) -> None:
    def count_extra_calls(items: int) -> int:
        table = Table("ext-t")
        table.put("a", pack_canonical([{"visits": 1}] * items))

        def run(rules: CallRules) -> None:
            run_apply(
                extension._get_apply(rules), table.current_rows(), payload, CallStamp(1, 0, 1)
            )

        return count_calls(lambda: run(CallRules.CURRENT)) - count_calls(lambda: run(CallRules.OLD))

    extension = TypedExtension("t", lambda rows, *_: {"a": rows["a"]}, row_type=list[kind])
    payload = extension.encode_command(None)
    assert count_extra_calls(100) <= count_extra_calls(1) + 100  # A model's loader is one call.


@dataclass
class Collections:
    pair: tuple[int, User]
    members: set[FrozenUser]
    by_id: dict[int, User]


def test_fields_survive_in_tuples_sets_and_dicts_with_integer_keys(replicas: Replicas) -> None:
    def user(visits: int, plan: str) -> dict[str, Any]:
        return {"visits": visits, "plan": plan}

    def remove_member(rows: Mapping[str, Any]) -> Any:
        return {"a": replace(rows["a"], members=rows["a"].members - {FrozenUser(3)})}

    def change(rows: Mapping[str, Any]) -> Any:
        row = rows["a"]
        row.pair[1].visits += 1
        members = row.members | {FrozenUser(0)}
        by_id = {1: User(), 10: row.by_id[10], 2: User(7)}
        return {"a": replace(row, members=members, by_id=by_id)}

    members = [user(3, "c"), user(2, "b"), user(1, "a"), user(2, "twin"), user(3, "removed twin")]
    by_id = {"2": user(2, "two"), "10": user(10, "ten")}
    replicas.store(a={"pair": [1, user(0, "paid")], "members": members, "by_id": by_id})
    replicas.change(Collections, remove_member)
    replicas.change(Collections, change)
    assert replicas.read()["a"] == {
        "pair": [1, user(1, "paid")],
        "members": [{"visits": 0}, user(1, "a"), user(2, "b"), user(2, "twin")],
        "by_id": {"1": {"visits": 0}, "10": user(10, "ten"), "02": user(7, "two")},
    }
