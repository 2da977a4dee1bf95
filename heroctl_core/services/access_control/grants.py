"""Prevent privilege escalation through writes to policies, roles and tokens.

An actor cannot grant, change or revoke permissions that it does not hold. Kubernetes applies the
same rule to roles and bindings. Globs are compared conservatively: a name pattern counts as
contained in another only if that is certain.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from dataclasses import replace
from fnmatch import fnmatchcase
from itertools import chain
from typing import Any, Final, NamedTuple

from ...base.redaction import HIDDEN
from ...errors import CommandRejected
from ...state.acl import ALLOW_ALL_RULE, BOOTSTRAP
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
from ...state.permissions import POLICY_PREFIX, ROLE_PREFIX, TOKEN_PREFIX, validate_policy_rule
from ...state.rows import RuleViolation, describe_row
from ...values.permissions import Rule, parse_stored_rules
from ..resources.selectors import can_match_under
from .authorization import LISTED_WITHOUT_CONTENT, Actor

_Put = PutPolicy | PutRole | PutToken
_Delete = DeletePolicy | DeleteRole | DeleteToken
PutOrDelete = _Put | _Delete
ACL_COMMANDS: Final = PutOrDelete | Bootstrap
FindAclRow = Callable[[str], dict[str, Any] | None]  # Looks up a decoded `acl` row by key.

_HINT: Final = "ask a user who has these permissions, or the operator of a node"


def find_excess_rule(actor: Actor, rules: Sequence[Rule]) -> Rule | None:
    """Return the first of `rules` that allows something the actor may not do, or None."""
    if actor.operator:
        return None
    own = [rule for policy in actor.policies for rule in policy.rules]
    allows = [rule for rule in own if rule.effect == "allow"]
    denials = [rule for rule in rules if rule.effect == "deny"]
    dropped_denials = [
        r for r in own if r.effect == "deny" and not any(_rule_covers(k, r) for k in denials)
    ]
    for rule in rules:
        if rule.effect == "allow":
            parts = [replace(rule, actions=(action,)) for action in rule.actions]
            has_all = all(
                any(_rule_covers(own_rule, part) for own_rule in allows) for part in parts
            )
            if not has_all or any(_may_rules_overlap(rule, deny) for deny in dropped_denials):
                return rule
            if any(_may_reveal_denied_rows(rule, deny) for deny in dropped_denials):
                return rule
            # `run` reads secrets, so the caller's own denials of secrets must come with it.
            if "run" in rule.actions and any(
                deny.covers_action("read", "secret") for deny in dropped_denials
            ):
                return rule
    return None


def _may_reveal_denied_rows(allow: Rule, deny: Rule) -> bool:
    """Return whether an allow rule may show what `deny` forbids reading, in a list or a copy."""
    if not deny.covers_action("read", deny.resource):
        return False
    shows_settings = allow.covers_action("read", "setting") or allow.covers_action(
        "list", "setting"
    )
    if shows_settings and deny.covers_action("read", "job"):
        from ...values.jobs.allocation import (  # This import is slow.
            ALLOCATIONS_PREFIX,
            RUNNING_PREFIX,
        )

        if any(can_match_under(allow.name, each) for each in (ALLOCATIONS_PREFIX, RUNNING_PREFIX)):
            return True
    if not LISTED_WITHOUT_CONTENT.isdisjoint((allow.resource, deny.resource)):
        return False
    if allow.resource == "snapshot" and allow.covers_action("read", "snapshot"):
        return True  # An unencrypted snapshot shows every row.
    return _may_rules_overlap(allow, replace(deny, actions=("list",)))


class _RuleChange(NamedTuple):
    """The rules that an `acl` row grants before and after a command.

    `revision` is the revision of the row that was inspected, or 0 if the row does not exist.
    """

    noun: str
    revision: int
    before: Sequence[Rule]
    after: Sequence[Rule]


def check_escalation(actor: Actor, command: Command, find: FindAclRow) -> Command:
    """Reject a command that changes permissions which the actor does not have.

    Returns:
        The command, made conditional on the revision of the policy, role or token that was checked,
        so that a concurrent change causes a conflict.

    Raises:
        Denied: The command grants, changes or revokes a permission that the actor does not have.
    """
    if actor.operator:
        return command
    if isinstance(command, Bootstrap):
        _check_actor_has_permissions(
            actor, TOKEN_PREFIX + BOOTSTRAP, parse_stored_rules([ALLOW_ALL_RULE]), may_quote=True
        )
        return command
    if not isinstance(command, PutOrDelete):
        return command
    policies: list[str] = []
    holders: list[str] = []  # The tokens and roles through which the policies were found.

    def find_and_track_row(key: str) -> dict[str, Any] | None:
        row = find(key)
        if key.startswith(POLICY_PREFIX):
            policies.append(key.removeprefix(POLICY_PREFIX))
        elif row is not None:
            holders.append(row.get("name", key.removeprefix(ROLE_PREFIX)))
        return row

    if isinstance(command, PutPolicy | DeletePolicy):
        change = _describe_policy_change(command, find_and_track_row)
    elif isinstance(command, PutRole | DeleteRole):
        change = _describe_role_change(command, find_and_track_row)
    else:
        change = _describe_token_change(command, find_and_track_row)
    # A refusal quotes a rule only if the actor sent it, or may read the policies that it came from.
    is_readable = all(actor.may_see("acl", name) for name in policies)
    is_readable &= not any(actor._is_read_denied("acl", name) for name in holders)
    was_sent = isinstance(command, PutPolicy)
    _check_actor_has_permissions(actor, change.noun, change.before, may_quote=is_readable)
    _check_actor_has_permissions(
        actor, change.noun, change.after, may_quote=is_readable or was_sent
    )
    return _pin_command_to_revision(command, change.noun, change.revision)


def _check_actor_has_permissions(
    actor: Actor, noun: str, rules: Sequence[Rule], *, may_quote: bool
) -> None:
    rule = find_excess_rule(actor, rules)
    if rule is not None:
        permission = (
            f"{', '.join(rule.actions)} {rule.resource} {rule.name}" if may_quote else HIDDEN
        )
        message = (
            f"{describe_row('acl', noun)} involves a permission "
            f"that {actor.name} does not have: {permission}"
        )
        raise CommandRejected("denied", message, hint=_HINT)


def _describe_policy_change(command: PutPolicy | DeletePolicy, find: FindAclRow) -> _RuleChange:
    noun = POLICY_PREFIX + str(command.name)
    old = find(noun) or {"rules": [], "revision": 0}
    before = _convert_denials_to_grants(parse_stored_rules(old["rules"]))
    after = _parse_submitted_policy_rules(command) if isinstance(command, PutPolicy) else ()
    return _RuleChange(noun, old["revision"], before, after)


def _describe_role_change(command: PutRole | DeleteRole, find: FindAclRow) -> _RuleChange:
    noun = ROLE_PREFIX + str(command.name)
    old = find(noun) or {"policies": [], "revision": 0}
    before = _convert_denials_to_grants(_collect_policy_rules(old["policies"], find))
    after = _collect_policy_rules(command.policies, find) if isinstance(command, PutRole) else ()
    return _RuleChange(noun, old["revision"], before, after)


def _describe_token_change(command: PutToken | DeleteToken, find: FindAclRow) -> _RuleChange:
    name = command.name if isinstance(command, PutToken) else ""
    row = find(TOKEN_PREFIX + str(command.accessor))
    old = row or {"name": name, "policies": [], "revision": 0}
    before = _collect_token_rules(old["policies"], old.get("roles", []), find)
    after = (
        _collect_token_rules(command.policies, command.roles, find)
        if isinstance(command, PutToken)
        else ()
    )
    return _RuleChange(TOKEN_PREFIX + str(old["name"]), old["revision"], before, after)


def _pin_command_to_revision(command: _Put | _Delete, noun: str, revision: int) -> Command:
    """Make the command apply only if its row is still at `revision`."""
    if command.expect not in (None, revision):
        raise CommandRejected(
            "conflict",
            f"{describe_row('acl', noun)} is at revision {revision}, not at {command.expect}",
        )
    return replace(command, expect=revision)


def _convert_denials_to_grants(rules: Iterable[Rule]) -> list[Rule]:
    """Treat deny rules as allow rules, because removing a denial grants a permission."""
    return [replace(rule, effect="allow") for rule in rules]


def _parse_submitted_policy_rules(command: PutPolicy) -> tuple[Rule, ...]:
    try:
        return parse_stored_rules(
            validate_policy_rule(f"policy {command.name}, rule {i}", rule)
            for i, rule in enumerate(command.rules, 1)
        )
    except RuleViolation as refusal:
        raise CommandRejected(refusal.reason, refusal.message) from refusal


def _collect_token_rules(
    policies: Iterable[str], roles: Iterable[str], find: FindAclRow
) -> list[Rule]:
    """Return all rules of a token, including those of its roles."""
    by_role = [
        _require_acl_row(ROLE_PREFIX, role, find)["policies"] for role in _deduplicate_names(roles)
    ]
    return _collect_policy_rules([*policies, *chain.from_iterable(by_role)], find)


def _collect_policy_rules(policies: Iterable[str], find: FindAclRow) -> list[Rule]:
    rows = (_require_acl_row(POLICY_PREFIX, name, find) for name in _deduplicate_names(policies))
    return [*dict.fromkeys(rule for row in rows for rule in parse_stored_rules(row["rules"]))]


def _deduplicate_names(names: Iterable[str]) -> Iterable[str]:
    """Remove repeated policy or role names, so that their rules are loaded only once."""
    return dict.fromkeys(map(str, names))


def _require_acl_row(prefix: str, name: str, find: FindAclRow) -> dict[str, Any]:
    row = find(f"{prefix}{name}")
    if row is None:
        raise CommandRejected(
            "invalid", f"{describe_row('acl', f'{prefix}{name}'[:60])} does not exist"
        )
    return row


def _rule_covers(broader_rule: Rule, narrower_rule: Rule) -> bool:
    """Return whether the broader rule certainly matches all that the narrower one does."""
    resource = narrower_rule.resource
    return all(
        broader_rule.covers_action(action, resource) for action in narrower_rule.actions
    ) and _is_glob_subset(narrower_rule.name, broader_rule.name)


def _is_glob_subset(narrow: str, wide: str) -> bool:
    """Return whether every name that matches the glob `narrow` also matches `wide`.

    The test is conservative: it matches the text of `narrow` against `wide`, and returns False for
    the combinations of `?` and `[...]` for which that would be unsound.
    """
    if wide in ("*", narrow):
        return True
    comparable = _has_no_wildcards(narrow) or not ("[" in narrow or "[" in wide or "?" in wide)
    return comparable and fnmatchcase(narrow, wide)


def _may_rules_overlap(first_rule: Rule, second_rule: Rule) -> bool:
    """Return whether two rules may match the same request. False means they certainly cannot."""
    return (
        (
            "*" in (first_rule.resource, second_rule.resource)
            or first_rule.resource == second_rule.resource
        )
        and bool(
            {"*"} & {*first_rule.actions, *second_rule.actions}
            or set(first_rule.actions) & set(second_rule.actions)
        )
        and (
            not _has_no_wildcards(first_rule.name) or fnmatchcase(first_rule.name, second_rule.name)
        )
        and (
            not _has_no_wildcards(second_rule.name)
            or fnmatchcase(second_rule.name, first_rule.name)
        )
    )


def _has_no_wildcards(name: str) -> bool:
    return not any(wild in name for wild in "*?[")
