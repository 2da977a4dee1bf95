"""Policies, and roles: named lists of policies."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any, Final

from ...base.formatting import type_of
from ...base.quoting import as_text
from ...state.acl_commands import DeletePolicy, DeleteRole, PutPolicy, PutRole
from ...state.commands import Command
from ...state.names import name_fault
from ...state.permissions import ACTIONS, POLICY_PREFIX, ROLE_PREFIX
from ...values.permissions import Policy, Rule, rules_of
from ...values.permissions import Role as Role
from ...values.rows import Written
from ...values.value import V, value_of
from ..reads import Fields
from ..resources.base import Resource
from ..values import check_expect, check_new_name, check_typed, invalid
from ..writes import writing
from .authorization import OPERATOR, Actor, check_right

_NEEDED: Final = frozenset({"actions", "name", "resource"})
_ROW_ACTIONS: Final = frozenset({"*", "delete", "list", "read", "write"})
_ACTIONS: Final = {  # of resources that have others
    "*": ACTIONS,
    "job": _ROW_ACTIONS | {"status"},
    "node": _ROW_ACTIONS | {"status"},
    "snapshot": frozenset({"*", "read", "restore", "save"}),
}
_RULE_FIELDS: Final = _NEEDED | {"effect"}


class Rights(Resource[V]):
    """Policies, roles or tokens."""

    right, table = "acl", "acl"

    def _write(self, command: Command, actor: Actor, request_id: bytes | str | None) -> Written:
        if not actor.operator:  # judged by this node's rows (grants.py), so they must be new
            self._reader.barrier("linearizable")
        return super()._write(command, actor, request_id)


class Policies(Rights[Policy]):
    """Puts, gets, lists and deletes policies; one that a role or a token uses stays. Any thread."""

    noun, collection, prefix = "policy", "policies", POLICY_PREFIX
    deletion, value = DeletePolicy, Policy

    @staticmethod
    def put_command(
        name: str, rules: Iterable[Rule | Mapping[str, Any]], *, expect: int | None = None
    ) -> Command:
        """The validated command, for submit."""
        check_new_name("policy", name)
        check_expect(expect)
        if isinstance(rules, str | bytes | Mapping) or not isinstance(rules, Iterable):
            raise invalid(f"rules of policy {name} must be a list")
        place = f"policy {name}, rule"
        checked = [_rule_fields(f"{place} {i}", rule) for i, rule in enumerate(rules, 1)]
        return PutPolicy(name, checked, expect)

    @writing
    def put(
        self,
        name: str,
        rules: Iterable[Rule | Mapping[str, Any]],
        *,
        expect: int | None = None,
        request_id: bytes | str | None = None,
        actor: Actor = OPERATOR,
    ) -> Written:
        """Writes a policy; `effect` of a rule may be left out: allow."""
        check_right(actor, "write", "acl", as_text(name))
        return self._write(self.put_command(name, rules, expect=expect), actor, request_id)

    def of_row(self, name: str, fields: Fields) -> Policy:
        return value_of(Policy, {**fields, "name": name, "rules": rules_of(fields["rules"])})


class Roles(Rights[Role]):
    """Puts, gets, lists and deletes roles; one that a token uses stays. Any thread."""

    noun, collection, prefix = "role", "roles", ROLE_PREFIX
    deletion, value = DeleteRole, Role

    @staticmethod
    def put_command(name: str, policies: Iterable[str], *, expect: int | None = None) -> Command:
        """The validated command, for submit."""
        check_new_name("role", name)
        check_expect(expect)
        return PutRole(name, names(f"policies of role {name}", policies), expect)

    @writing
    def put(
        self,
        name: str,
        policies: Iterable[str],
        *,
        expect: int | None = None,
        request_id: bytes | str | None = None,
        actor: Actor = OPERATOR,
    ) -> Written:
        """Writes a role; all its policies exist."""
        check_right(actor, "write", "acl", as_text(name))
        return self._write(self.put_command(name, policies, expect=expect), actor, request_id)

    def of_row(self, name: str, fields: Fields) -> Role:
        return value_of(Role, {**fields, "name": name, "policies": tuple(fields["policies"])})


def names(place: str, given: Iterable[str]) -> list[str]:
    """The names; CommandRejected invalid for what is no list of names."""
    if isinstance(given, str | bytes | Mapping) or not isinstance(given, Iterable):
        raise invalid(f"{place} must be a list")
    found = list(given)
    for name in found:
        if (fault := name_fault(name)) is not None:
            raise invalid(f"{place}: {as_text(name)[:40]!r} {fault}")
    return found


def _rule_fields(place: str, rule: Rule | Mapping[str, Any]) -> dict[str, Any]:
    """The four fields that the command carries; their values are the state's to check."""
    if isinstance(rule, Rule):
        rule = rule.to_json()
    if not isinstance(rule, Mapping):
        raise invalid(f"{place} is {type_of(rule)}, not a map")
    unknown = sorted(as_text(key) for key in set(rule) - _RULE_FIELDS)
    if unknown:
        allowed = ", ".join(sorted(_RULE_FIELDS))
        raise invalid(f"{place} has the unknown field {unknown[0]}, allowed: {allowed}")
    if _NEEDED - set(rule):
        raise invalid(f"{place} must have the fields {', '.join(sorted(_NEEDED))}")
    check_typed(f"{place}: name", rule["name"])
    if rule.get("effect") == "deny":
        _check_actions(place, as_text(rule["resource"]), rule["actions"])
    return {"effect": "allow", **rule}


def _check_actions(place: str, resource: str, actions: object) -> None:
    """Refuses to deny a known action that the resource does not have: it would protect nothing. To
    allow one is harmless. Not the state's to check: policies of before must still apply."""
    allowed = _ACTIONS.get(resource, _ROW_ACTIONS)
    for action in sorted(ACTIONS - allowed):
        if isinstance(actions, list | tuple) and action in actions:
            told = ", ".join(sorted(allowed))
            raise invalid(f"{place}: {resource} has no action {action}; allowed: {told}")
