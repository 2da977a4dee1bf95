"""Roles, ACL bootstrap, and the protection of the last administrator."""

from __future__ import annotations

from itertools import combinations

import pytest

from heroctl_core.base.codec import pack
from heroctl_core.state.acl_commands import (
    Bootstrap,
    DeletePolicy,
    DeleteRole,
    DeleteToken,
    PutPolicy,
    PutRole,
    PutToken,
)
from heroctl_core.state.commands import Command
from heroctl_core.state.machine import StateMachine
from heroctl_core.state.outcome import Applied, Outcome, Stamp
from tests.harness.in_memory.command_sender import HASH, NOW_MS, RULE, CommandSender

EVERYTHING = {"resource": "*", "name": "*", "actions": ["*"], "effect": "allow"}
ACL = {"resource": "acl", "name": "*", "actions": ["write"], "effect": "allow"}
NO_ACL = {"resource": "acl", "name": "secret-*", "actions": ["*"], "effect": "deny"}
LAST_ADMIN_MESSAGE = (
    "is the last that can write acl for everything and does not expire: make another one first"
)


def cluster() -> CommandSender:
    """Return a state in which `root` is an administrator by role and `ci` may write jobs."""
    return CommandSender(
        PutPolicy("all", [EVERYTHING]),
        PutPolicy("no-acl", [NO_ACL]),
        PutPolicy("jobs", [RULE]),
        PutRole("admins", ["all", "jobs"]),
        PutToken("a1", "root", HASH, [], roles=["admins"]),
        PutToken("c1", "ci", HASH, ["jobs"]),
    )


@pytest.mark.parametrize(
    "command",
    [
        DeleteToken("a1"),
        PutToken("a1", "root", HASH, ["jobs"]),
        PutToken("a1", "root", HASH, ["all"], expires_ms=2**50),
        PutToken("a1", "root", HASH, ["all", "no-acl"]),
        PutPolicy("all", []),
        PutPolicy("all", [{**EVERYTHING, "name": "web-*"}]),
        PutPolicy("jobs", [RULE, NO_ACL]),
        PutRole("admins", ["jobs"]),
        PutRole("admins", ["all", "no-acl"]),
    ],
)
def test_last_administrator_cannot_lose_its_permissions(command: Command) -> None:
    """The same command succeeds once another administrator exists."""
    sender = cluster()
    before = sender.machine.fingerprint("acl")
    assert sender.refused(command) == ("conflict", f"token root {LAST_ADMIN_MESSAGE}")
    assert sender.machine.fingerprint("acl") == before
    sender.send(PutPolicy("acl", [ACL]))
    sender.send(PutToken("b1", "other", HASH, ["acl"]))
    assert isinstance(sender.send(command), Applied)
    assert sender.refused(DeleteToken("b1")) == ("conflict", f"token other {LAST_ADMIN_MESSAGE}")


def test_only_one_of_the_last_two_administrators_can_be_deleted() -> None:
    """An administrator token that expires does not count."""
    for order in ("ab", "ba"):
        sender = CommandSender(PutPolicy("all", [EVERYTHING]))
        for accessor in "ab":
            sender.send(PutToken(accessor, accessor, HASH, ["all"]))
        sender.send(PutToken("e", "expires", HASH, ["all"], expires_ms=NOW_MS + 1))
        assert isinstance(sender.send(DeleteToken(order[0])), Applied)
        assert sender.refused(DeleteToken(order[1])) == (
            "conflict",
            f"token {order[1]} {LAST_ADMIN_MESSAGE}",
        )


def test_deleting_the_only_token_allows_a_new_bootstrap() -> None:
    sender = cluster()
    sender.send(DeleteToken("c1"))
    assert isinstance(sender.send(DeleteToken("a1")), Applied)
    assert isinstance(sender.send(Bootstrap("a1", HASH)), Applied)


def test_tokens_change_freely_until_an_administrator_exists() -> None:
    """An operator may create other tokens over the socket before the first administrator."""
    sender = CommandSender(PutPolicy("jobs", [RULE]), PutToken("c1", "ci", HASH, ["jobs"]))
    assert isinstance(sender.send(PutToken("c1", "ci", HASH, [])), Applied)
    sender.send(PutToken("c2", "cj", HASH, ["jobs"]))
    sender.send(PutPolicy("jobs", [EVERYTHING]))  # This makes cj an administrator.
    assert sender.refused(DeleteToken("c2"))[0] == "conflict"


def test_version_1_commands_keep_their_original_effect() -> None:
    """They can demote the last administrator, have no roles, and reject the resource `backup`."""
    machine = StateMachine()

    def send(number: int, kind: int, body: list[object]) -> Outcome:
        parts = [kind, 1, number.to_bytes(16), NOW_MS, "operator", "test", body]
        return machine.apply(pack(parts), Stamp(number, NOW_MS))

    assert isinstance(send(1, 5, ["all", [EVERYTHING], None]), Applied)
    for number, accessor in enumerate("ab", 2):
        assert isinstance(send(number, 7, [accessor, "x", HASH, ["all"], None, None]), Applied)
    assert isinstance(send(4, 8, ["a", None]), Applied)
    assert isinstance(send(5, 7, ["b", "x", HASH, [], None, None]), Applied)
    backup = {**EVERYTHING, "resource": "backup"}
    assert not isinstance(send(6, 5, ["b", [backup], None]), Applied)
    assert isinstance(CommandSender().send(PutPolicy("b", [backup])), Applied)


def test_policy_or_role_in_use_cannot_be_deleted() -> None:
    sender = cluster()
    assert sender.refused(DeletePolicy("all")) == ("conflict", "policy all is used by role admins")
    assert sender.refused(DeleteRole("admins")) == ("conflict", "role admins is used by token root")
    sender.machine.load(list(sender.machine.view().rows()), revision=9, epoch=1, time_ms=NOW_MS)
    assert sender.refused(DeletePolicy("all")) == ("conflict", "policy all is used by role admins")
    assert sender.refused(DeleteToken("a1")) == ("conflict", f"token root {LAST_ADMIN_MESSAGE}")
    sender.send(PutToken("a1", "root", HASH, ["all"]))
    assert isinstance(sender.send(DeleteRole("admins")), Applied)
    assert sender.refused(DeletePolicy("all")) == ("conflict", "policy all is used by token root")
    assert sender.refused(DeleteRole("admins")) == ("not_found", "role admins does not exist")


@pytest.mark.parametrize(
    ("command", "message"),
    [
        (PutRole("r", ["ghost"]), "role r: policy ghost does not exist"),
        (PutRole("r", "all"), "role r: policies must be a list"),  # type: ignore[arg-type]
        (PutRole("", []), "role name '' is empty"),
        (PutToken("t", "t", HASH, [], roles=["ghost"]), "token t: role ghost does not exist"),
        (PutToken("t", "t", HASH, [], roles={}), "token t: roles must be a list"),  # type: ignore[arg-type]
        (Bootstrap("t", b"h"), "token t: secret_hash must be 32 bytes"),
        (Bootstrap("T", HASH), "a token's accessor is 1 to 64 lowercase letters and digits"),
        (Bootstrap("t", HASH, revoke=1), "revoke must be true or false"),  # type: ignore[arg-type]
    ],
)
def test_invalid_field_is_named_in_the_rejection(command: Command, message: str) -> None:
    assert cluster().refused(command) == ("invalid", message)


def test_second_bootstrap_is_rejected() -> None:
    sender = CommandSender()
    assert isinstance(sender.send(Bootstrap("f", HASH)), Applied)
    again = Bootstrap("f", b"x" * 32)
    assert sender.refused(again) == ("conflict", "the first token has already been created")
    assert sender.row("acl", "token/f")["secret_hash"] == HASH
    assert cluster().refused(Bootstrap("f", HASH))[0] == "conflict"


def test_reset_leaves_one_full_access_token_and_keeps_policies() -> None:
    sender = cluster()
    sender.send(PutPolicy("operator", [NO_ACL]))
    sender.send(PutToken("f", "operator", HASH, ["operator"]))
    assert isinstance(sender.send(Bootstrap("f", b"x" * 32, revoke=True)), Applied)
    tokens = dict(sender.machine.view().items("acl", "token/"))
    assert list(tokens) == ["token/f"]
    row = sender.row("acl", "token/f")
    assert (row["secret_hash"], row["policies"], row["expires_ms"]) == (
        b"x" * 32,
        ["operator"],
        None,
    )
    assert sender.row("acl", "policy/operator")["rules"] == [EVERYTHING]
    assert sender.row("acl", "role/admins")["policies"] == ["all", "jobs"]


def test_no_pair_of_commands_removes_both_administrators() -> None:
    removals: list[list[Command]] = [
        [DeleteToken("a"), PutRole("ra", []), PutPolicy("pa", [])],
        [DeleteToken("b"), PutRole("rb", []), PutPolicy("pb", [])],
    ]
    for first, second in combinations([item for both in removals for item in both], 2):
        sender = CommandSender()
        for name in "ab":
            sender.send(PutPolicy(f"p{name}", [EVERYTHING]))
            sender.send(PutRole(f"r{name}", [f"p{name}"]))
            sender.send(PutToken(name, name, HASH, [], roles=[f"r{name}"]))
        sender.send(PutToken("c", "c", HASH, []))
        sender.send(first)
        sender.send(second)
        assert sender.machine._rows.administrators
