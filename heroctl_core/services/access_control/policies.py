"""Services for policies and for roles, which are named lists of policies."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any, Final

from ... import limits
from ...base.formatting import describe_type
from ...base.quoting import as_text
from ...errors import CommandRejected
from ...state.acl_commands import DeletePolicy, DeleteRole, PutPolicy, PutRole
from ...state.commands import Command
from ...state.names import find_name_error
from ...state.permissions import ACTIONS
from ...values.deny_patterns import find_pattern_mistake
from ...values.permissions import Policy, Role, Rule, parse_stored_rules
from ...values.rows import Written
from ...values.value import V, build_row_value
from ..reads import Fields
from ..resources.base import Resource
from ..values import check_new_name, check_unambiguous, invalid_input, validate_expected_revision
from ..writes import document_write
from .authorization import OPERATOR, Actor, check_permission

_REQUIRED_FIELDS: Final = frozenset({"actions", "name", "resource"})
_ROW_ACTIONS: Final = frozenset({"*", "delete", "list", "read", "write"})
_ACTIONS: Final = {  # The resource types whose actions differ from the default.
    "*": ACTIONS,
    "ingress": _ROW_ACTIONS | {"status"},
    "job": _ROW_ACTIONS | {"status"},
    "node": _ROW_ACTIONS | {"run", "status"},
    "snapshot": frozenset({"*", "read", "restore", "save"}),
}
_RULE_FIELDS: Final = _REQUIRED_FIELDS | {"effect"}


class AclResource(Resource[V]):
    """The base class of the policy, role and token services."""

    def _write(self, command: Command, actor: Actor, request_id: bytes | str | None) -> Written:
        # The checks in grants.py use this node's rows, which must be current.
        if not actor.operator:
            self._reader.wait_for_barrier("linearizable")
        return super()._write(command, actor, request_id)


class Policies(AclResource[Policy], kind="policy"):
    """Access policies. One that a role or token uses cannot be deleted. Thread-safe."""

    _deletion = DeletePolicy
    _value = Policy

    @staticmethod
    def put_command(
        name: str, rules: Iterable[Rule | Mapping[str, Any]], *, expect: int | None = None
    ) -> Command:
        """Build the command that writes a policy, for use with `submit`.

        Args:
            name: The name of the policy.
            rules: The rules, as `Rule` objects or mappings. `effect` defaults to "allow".
            expect: The revision that the row must have, 0 if it must not exist, or None for any.

        Returns:
            The command. Nothing is written until it is submitted.

        Raises:
            Invalid: An argument is not valid.
        """
        command = _build_put_policy(name, rules, expect)
        for number, rule in enumerate(command.rules, 1):
            _check_deny_pattern(f"policy {name}, rule {number}", rule)
        return command

    @document_write
    def put(
        self,
        name: str,
        rules: Iterable[Rule | Mapping[str, Any]],
        *,
        expect: int | None = None,
        request_id: bytes | str | None = None,
        actor: Actor = OPERATOR,
    ) -> Written:
        """Create or replace a policy. A deny pattern such as `pay-*,hr-*` raises Invalid.

        Args:
            name: The name of the policy.
            rules: The rules, as `Rule` objects or mappings. `effect` defaults to "allow".
            expect: The revision that the row must have, 0 if it must not exist, or None for any.
            request_id: An idempotency key. Reuse it when you retry the write.
            actor: The caller whose permissions are checked.

        Returns:
            The revision of the write.
        """
        check_permission(actor, "write", "acl", as_text(name))
        return self._write(self.put_command(name, rules, expect=expect), actor, request_id)

    def _restore(
        self,
        name: str,
        rules: Iterable[Mapping[str, Any]],
        *,
        expect: int | None,
        request_id: bytes | str | None,
        actor: Actor,
    ) -> Written:
        """Write a policy from a backup as it was stored, whatever its deny patterns are."""
        check_permission(actor, "write", "acl", name)
        return self._write(_build_put_policy(name, rules, expect), actor, request_id)

    def _build_value(self, name: str, fields: Fields) -> Policy:
        return build_row_value(
            Policy, {**fields, "name": name, "rules": parse_stored_rules(fields["rules"])}
        )


class Roles(AclResource[Role], kind="role"):
    """Roles, which group policies. One that a token uses cannot be deleted. Thread-safe."""

    _deletion = DeleteRole
    _value = Role

    @staticmethod
    def put_command(name: str, policies: Iterable[str], *, expect: int | None = None) -> Command:
        """Build the command that writes a role, for use with `submit`.

        Args:
            name: The name of the role.
            policies: The names of its policies, which must all exist.
            expect: The revision that the row must have, 0 if it must not exist, or None for any.

        Returns:
            The command. Nothing is written until it is submitted.

        Raises:
            Invalid: An argument is not valid.
        """
        check_new_name("role", name)
        validate_expected_revision(expect)
        return PutRole(name, validate_name_list(f"policies of role {name}", policies), expect)

    @document_write
    def put(
        self,
        name: str,
        policies: Iterable[str],
        *,
        expect: int | None = None,
        request_id: bytes | str | None = None,
        actor: Actor = OPERATOR,
    ) -> Written:
        """Create or replace a role.

        Args:
            name: The name of the role.
            policies: The names of its policies, which must all exist.
            expect: The revision that the row must have, 0 if it must not exist, or None for any.
            request_id: An idempotency key. Reuse it when you retry the write.
            actor: The caller whose permissions are checked.

        Returns:
            The revision of the write.
        """
        check_permission(actor, "write", "acl", as_text(name))
        return self._write(self.put_command(name, policies, expect=expect), actor, request_id)

    def _build_value(self, name: str, fields: Fields) -> Role:
        return build_row_value(
            Role, {**fields, "name": name, "policies": tuple(fields["policies"])}
        )


def validate_name_list(field: str, given: Iterable[str]) -> list[str]:
    """Return `given` as a list of valid names, or raise CommandRejected."""
    if isinstance(given, str | bytes | Mapping) or not isinstance(given, Iterable):
        raise invalid_input(f"{field} must be a list")
    result = list(given)
    for name in result:
        if (problem := find_name_error(name)) is not None:
            raise invalid_input(f"{field}: {as_text(name)[:40]!r} {problem}")
    return result


def _build_put_policy(
    name: str, rules: Iterable[Rule | Mapping[str, Any]], expect: int | None
) -> PutPolicy:
    check_new_name("policy", name)
    validate_expected_revision(expect)
    if isinstance(rules, str | bytes | Mapping) or not isinstance(rules, Iterable):
        raise invalid_input(f"rules of policy {name} must be a list")
    field = f"policy {name}, rule"
    checked = [_normalize_rule(f"{field} {i}", rule) for i, rule in enumerate(rules, 1)]
    return PutPolicy(name, checked, expect)


def _check_deny_pattern(field: str, rule: Mapping[str, Any]) -> None:
    """Reject a deny rule whose pattern cannot match what its author probably meant."""
    pattern = rule["name"]
    if rule["effect"] != "deny" or not isinstance(pattern, str):
        return
    if len(pattern) > limits.NAME_BYTES:
        return  # The state machine rejects it, and searching it would be slow.
    if mistake := find_pattern_mistake(as_text(rule["resource"]), pattern):
        raise CommandRejected(
            "invalid",
            f"{field} would deny nothing with {pattern!r}: {mistake}",
            hint="correct the rule; only if a single name has that character, write ? in its place",
        )


def _normalize_rule(field: str, rule: Rule | Mapping[str, Any]) -> dict[str, Any]:
    """Return the four fields of a rule. The state machine validates their values."""
    if isinstance(rule, Rule):
        rule = rule.to_json()
    if not isinstance(rule, Mapping):
        raise invalid_input(f"{field} is {describe_type(rule)}, not a map")
    unknown = sorted(as_text(key) for key in set(rule) - _RULE_FIELDS)
    if unknown:
        allowed = ", ".join(sorted(_RULE_FIELDS))
        raise invalid_input(f"{field} has the unknown field {unknown[0]}, allowed: {allowed}")
    if _REQUIRED_FIELDS - set(rule):
        raise invalid_input(f"{field} must have the fields {', '.join(sorted(_REQUIRED_FIELDS))}")
    check_unambiguous(f"{field}: name", rule["name"])
    if rule.get("effect") == "deny":
        _check_denied_actions_exist(field, as_text(rule["resource"]), rule["actions"])
    return {"effect": "allow", **rule}


def _check_denied_actions_exist(field: str, resource: str, actions: object) -> None:
    """Reject a deny rule that names an action which the resource type does not have.

    Such a rule would protect nothing, whereas an allow rule for that action is harmless. The check
    runs before the write is proposed, because the state machine must still accept older policies.
    """
    allowed = _ACTIONS.get(resource, _ROW_ACTIONS)
    for action in sorted(ACTIONS - allowed):
        if isinstance(actions, list | tuple) and action in actions:
            choices = ", ".join(sorted(allowed))
            raise invalid_input(f"{field}: {resource} has no action {action}; allowed: {choices}")
