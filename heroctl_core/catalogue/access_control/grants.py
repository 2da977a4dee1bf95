"""What an actor may hand on: nobody gives, changes or takes away rights that they lack themselves.

So the right to write some policies or tokens is no way to every right. Kubernetes decides the same
for roles and bindings. Globs are compared without guessing: where it is not plain that one name
pattern is within the other, it counts as not within.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, replace
from fnmatch import fnmatchcase
from itertools import chain
from typing import Any, Final

from ...base.json_text import HIDDEN
from ...errors import CommandRejected
from ...state.acl import BOOTSTRAP, EVERYTHING
from ...state.acl_commands import (
    Bootstrap,
    DeletePolicy,
    DeleteRole,
    DeleteToken,
    PutPolicy,
    PutRole,
    PutToken,
)
from ...state.commands import Command
from ...state.permissions import POLICY_PREFIX, ROLE_PREFIX, TOKEN_PREFIX, checked_rule
from ...state.rows import Refused, label
from ...values.permissions import Rule, rules_of
from .authorization import Actor

_Put = PutPolicy | PutRole | PutToken
_Delete = DeletePolicy | DeleteRole | DeleteToken
_PutOrDelete = _Put | _Delete
ABOUT_RIGHTS: Final = _PutOrDelete | Bootstrap
Find = Callable[[str], dict[str, Any] | None]  # a decoded row of the table `acl`, by key

_HINT: Final = "ask somebody who has these rights, or the operator of a node"


def excess(actor: Actor, rules: Sequence[Rule]) -> Rule | None:
    """The first of `rules` that lets its holder do what the actor may not, None for none."""
    if actor.operator:
        return None
    own = [rule for policy in actor.policies for rule in policy.rules]
    allows = [rule for rule in own if rule.effect == "allow"]
    kept = [rule for rule in rules if rule.effect == "deny"]
    lost = [r for r in own if r.effect == "deny" and not any(_covers(k, r) for k in kept)]
    for rule in rules:
        if rule.effect == "allow":
            parts = [replace(rule, actions=(action,)) for action in rule.actions]
            has_all = all(any(_covers(mine, part) for mine in allows) for part in parts)
            if not has_all or any(_overlap(rule, deny) for deny in lost):
                return rule
    return None


@dataclass(frozen=True, slots=True)
class _Change:
    """The rules that a row of `acl` gives before and after a command. `seen` is the revision of the
    row that was looked at, 0 for none."""

    noun: str
    seen: int
    before: Sequence[Rule]
    after: Sequence[Rule]


def checked(actor: Actor, command: Command, find: Find) -> Command:
    """The command, bound to the row that it was judged by; CommandRejected denied when it gives,
    changes or takes away rights that the actor lacks."""
    if actor.operator:
        return command
    if isinstance(command, Bootstrap):
        _check_held(actor, TOKEN_PREFIX + BOOTSTRAP, rules_of([EVERYTHING]), may_quote=True)
        return command
    if not isinstance(command, _PutOrDelete):
        return command
    policies: list[str] = []

    def find_and_record(key: str) -> dict[str, Any] | None:
        if key.startswith(POLICY_PREFIX):
            policies.append(key.removeprefix(POLICY_PREFIX))
        return find(key)

    if isinstance(command, PutPolicy | DeletePolicy):
        change = _of_policy(command, find_and_record)
    elif isinstance(command, PutRole | DeleteRole):
        change = _of_role(command, find_and_record)
    else:
        change = _of_token(command, find_and_record)
    # A refusal quotes a rule only if the actor sent it, or may read the policies that it came from.
    is_readable = all(actor.may_see("acl", name) for name in policies)
    was_sent = isinstance(command, PutPolicy)
    _check_held(actor, change.noun, change.before, may_quote=is_readable)
    _check_held(actor, change.noun, change.after, may_quote=is_readable or was_sent)
    return _bound(command, change.noun, change.seen)


def _check_held(actor: Actor, noun: str, rules: Sequence[Rule], *, may_quote: bool) -> None:
    rule = excess(actor, rules)
    if rule is not None:
        right = f"{', '.join(rule.actions)} {rule.resource} {rule.name}" if may_quote else HIDDEN
        message = f"{label('acl', noun)} is about a right that {actor.name} lacks: {right}"
        raise CommandRejected("denied", message, hint=_HINT)


def _of_policy(command: PutPolicy | DeletePolicy, find: Find) -> _Change:
    noun = POLICY_PREFIX + str(command.name)
    old = find(noun) or {"rules": [], "revision": 0}
    before = _without_denials(rules_of(old["rules"]))
    after = _new_rules(command) if isinstance(command, PutPolicy) else ()
    return _Change(noun, old["revision"], before, after)


def _of_role(command: PutRole | DeleteRole, find: Find) -> _Change:
    noun = ROLE_PREFIX + str(command.name)
    old = find(noun) or {"policies": [], "revision": 0}
    before = _without_denials(_held(old["policies"], find))
    after = _held(command.policies, find) if isinstance(command, PutRole) else ()
    return _Change(noun, old["revision"], before, after)


def _of_token(command: PutToken | DeleteToken, find: Find) -> _Change:
    name = command.name if isinstance(command, PutToken) else ""
    found = find(TOKEN_PREFIX + str(command.accessor))
    old = found or {"name": name, "policies": [], "revision": 0}
    before = _opened(old["policies"], old.get("roles", []), find)
    after = _opened(command.policies, command.roles, find) if isinstance(command, PutToken) else ()
    return _Change(TOKEN_PREFIX + str(old["name"]), old["revision"], before, after)


def _bound(command: _Put | _Delete, noun: str, seen: int) -> Command:
    """The command for the row at revision `seen` only: another one was not judged."""
    if command.expect not in (None, seen):
        raise CommandRejected(
            "conflict", f"{label('acl', noun)} is at revision {seen}, not at {command.expect}"
        )
    return replace(command, expect=seen)


def _without_denials(rules: Iterable[Rule]) -> list[Rule]:
    """What a policy or role denied counts too: without that somebody may do more than before."""
    return [replace(rule, effect="allow") for rule in rules]


def _new_rules(command: PutPolicy) -> tuple[Rule, ...]:
    try:
        return rules_of(
            checked_rule(f"policy {command.name}, rule {i}", rule)
            for i, rule in enumerate(command.rules, 1)
        )
    except Refused as refusal:
        raise CommandRejected(refusal.reason, refusal.message) from refusal


def _opened(policies: Iterable[str], roles: Iterable[str], find: Find) -> list[Rule]:
    """All rules of a token, those of its roles included."""
    by_role = [_row(ROLE_PREFIX, role, find)["policies"] for role in _unique(roles)]
    return _held([*policies, *chain.from_iterable(by_role)], find)


def _held(policies: Iterable[str], find: Find) -> list[Rule]:
    """All rules of these policies."""
    rows = (_row(POLICY_PREFIX, name, find) for name in _unique(policies))
    return [*dict.fromkeys(rule for row in rows for rule in rules_of(row["rules"]))]


def _unique(names: Iterable[str]) -> Iterable[str]:
    """Drop repeated names: each would load all the rules behind it again."""
    return dict.fromkeys(map(str, names))


def _row(prefix: str, name: str, find: Find) -> dict[str, Any]:
    row = find(f"{prefix}{name}")
    if row is None:
        raise CommandRejected("invalid", f"{label('acl', f'{prefix}{name}'[:60])} does not exist")
    return row


def _covers(wide: Rule, narrow: Rule) -> bool:
    """True when `wide` certainly says something about all that `narrow` does."""
    return (
        wide.resource in ("*", narrow.resource)
        and ("*" in wide.actions or set(narrow.actions) <= set(wide.actions))
        and _name_within(narrow.name, wide.name)
    )


def _name_within(narrow: str, wide: str) -> bool:
    """True when every name that fits `narrow` fits `wide`.

    A glob of * and ? fits, read as text, a glob of literals and * only if the latter's * take in
    all of its wild parts. So other globs must be equal.
    """
    if wide in ("*", narrow):
        return True
    comparable = _is_literal(narrow) or not ("[" in narrow or "[" in wide or "?" in wide)
    return comparable and fnmatchcase(narrow, wide)


def _overlap(one: Rule, other: Rule) -> bool:
    """False when no call is certainly meant by both."""
    return (
        ("*" in (one.resource, other.resource) or one.resource == other.resource)
        and bool({"*"} & {*one.actions, *other.actions} or set(one.actions) & set(other.actions))
        and (not _is_literal(one.name) or fnmatchcase(one.name, other.name))
        and (not _is_literal(other.name) or fnmatchcase(other.name, one.name))
    )


def _is_literal(name: str) -> bool:
    return not any(wild in name for wild in "*?[")
