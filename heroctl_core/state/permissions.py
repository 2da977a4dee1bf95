"""Validate policy rules, and protect the cluster's last administrator.

An administrator is a token that never expires and can write `acl` for every name. A cluster that
has one keeps one for as long as it has any tokens. Because the state machine enforces this, two
concurrent deletions of the last two administrators cannot both succeed.

The check works on grant sets rather than tokens. A grant set is the set of policies and roles that
a token names, and tens of thousands of tokens typically share a few of them. Each is stored as one
string, because tuples would put load on the garbage collector.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from typing import Any, Final

from ..base.codec import pack
from ..base.kinds import RESOURCES as RESOURCES
from .compatibility import UNKNOWN_IN_VERSION, VERSION
from .rows import RuleViolation, StateRows, decode_row, quote_field, require_text

POLICY_PREFIX: Final = "policy/"
ROLE_PREFIX: Final = "role/"
TOKEN_PREFIX: Final = "token/"  # noqa: S105 – a key prefix, not a password

ACTIONS: Final = frozenset(
    {"*", "delete", "list", "read", "restore", "run", "save", "status", "write"}
)
EFFECTS: Final = frozenset({"allow", "deny"})

_FIELDS: Final = {"actions", "effect", "name", "resource"}
Rule = dict[str, Any]

_SEPARATOR: Final = "\0"  # No name can contain this character.


def validate_policy_rule(context: str, rule: object, version: int = VERSION) -> dict[str, Any]:
    """Validate a policy rule and return it in canonical form.

    Unknown resources, actions and effects are rejected, not ignored. `version` is the command
    version.
    """
    if type(rule) is not dict or set(rule) != _FIELDS:
        raise RuleViolation(
            "invalid", f"{context} must have the fields {', '.join(sorted(_FIELDS))}"
        )
    actions = rule["actions"]
    if type(actions) is not list or not actions:
        raise RuleViolation("invalid", f"{context}: actions must be a non-empty list")
    unknown = UNKNOWN_IN_VERSION.get(version, frozenset())
    for action in actions:
        _check_value_is_allowed(f"{context}: action", action, ACTIONS - unknown)
    _check_value_is_allowed(f"{context}: resource", rule["resource"], RESOURCES - unknown)
    _check_value_is_allowed(f"{context}: effect", rule["effect"], EFFECTS)
    return {
        "actions": sorted(set(actions)),
        "effect": rule["effect"],
        "name": require_text(f"{context}: name", rule["name"]),
        "resource": rule["resource"],
    }


def list_referenced_keys(fields: dict[str, Any]) -> list[str]:
    """Return the keys of the policies and roles that a token or role refers to."""
    policies = [POLICY_PREFIX + name for name in fields.get("policies", ())]
    return policies + [ROLE_PREFIX + name for name in fields.get("roles", ())]


def _check_value_is_allowed(context: str, word: object, allowed: frozenset[str]) -> None:
    if type(word) is not str or word not in allowed:
        choices = ", ".join(sorted(allowed))
        raise RuleViolation("invalid", f"{context} is {quote_field(word)}, allowed: {choices}")


class _LastAdministratorError(Exception):
    """A write would remove the last administrator."""


def get_grant_set(fields: dict[str, Any] | None) -> str | None:
    """Return the policies and roles that a token names (its grant set) as one string.

    Return None if `fields` is None, or describes a role or a token that expires.
    """
    if fields is None or fields.get("expires_ms", 0) is not None:
        return None
    return _SEPARATOR.join(list_referenced_keys(fields))


def select_administrators(rows: StateRows, grant_sets: Iterable[str | None]) -> set[str]:
    """Return the grant sets that are in use and make a token an administrator.

    A grant set is the combination of policies and roles that a token names.
    """
    return {
        grant_set
        for grant_set in set(grant_sets)
        if grant_set is not None
        and grant_set in rows.grant_sets
        and _grants_administration(rows, grant_set)
    }


def iter_token_accessors(rows: StateRows) -> Iterator[str]:
    """Yield the public id (accessor) of each token, in an order that differs between nodes."""
    for part in rows.tables["acl"].parts:
        for key in part:
            if key.startswith(TOKEN_PREFIX):
                yield key.removeprefix(TOKEN_PREFIX)


def find_affected_grant_sets(rows: StateRows, key: str, changed_rules: Iterable[Rule]) -> list[str]:
    """Return the grant sets that may gain or lose admin access when a policy or role changes.

    A grant set is the combination of policies and roles that a token names. `key` identifies the
    changed policy or role. The result is empty if nothing uses that policy or role, or if none of
    `changed_rules` concerns write access to `acl`.
    """
    if key not in rows.acl_references or not any(map(_rule_applies_to_acl_writes, changed_rules)):
        return []
    keys = {key, *(role for role, _ in iter_referrers(rows, ROLE_PREFIX, key))}
    return [
        grant_set
        for grant_set in rows.grant_sets.counts
        if not keys.isdisjoint(grant_set.split(_SEPARATOR))
    ]


@contextmanager
def protect_last_administrator(
    rows: StateRows, affected_grant_sets: Iterable[str | None]
) -> Iterator[None]:
    """Undo and reject the writes in this block if they remove the last administrator token.

    If the writes are accepted, update the index of administrators. Only `affected_grant_sets` (the
    combinations of policies and roles that the writes may change) are evaluated again.
    """
    administrators = rows.administrators
    affected_grant_sets = {grant_set for grant_set in affected_grant_sets if grant_set is not None}
    try:
        with rows.rollback_on_error():
            yield
            still_administrators = select_administrators(rows, affected_grant_sets)
            is_last = (
                bool(administrators)
                and not still_administrators
                and administrators <= affected_grant_sets
            )
            if is_last and rows.command_version >= 2 and any(iter_token_accessors(rows)):
                raise _LastAdministratorError
    except _LastAdministratorError:
        raise RuleViolation(
            "conflict",
            f"token {_find_first_admin_token_name(rows)} is the last that can write acl for "
            "everything and does not expire: make another one first",
        ) from None
    administrators -= affected_grant_sets
    administrators |= still_administrators


def collect_policy_rules(rows: StateRows, policies: Iterable[str]) -> list[Rule]:
    """Return all rules of the named policies."""
    policy_rows = (_read_acl_row(rows, POLICY_PREFIX + name) for name in policies)
    return [rule for fields in policy_rows for rule in fields.get("rules", ())]


def _grants_administration(rows: StateRows, grant_set: str) -> bool:
    policies: set[str] = set()
    for key in grant_set.split(_SEPARATOR):
        if key.startswith(ROLE_PREFIX):
            policies.update(_read_acl_row(rows, key).get("policies", ()))
        else:
            policies.add(key.removeprefix(POLICY_PREFIX))
    return allows_administration(collect_policy_rules(rows, policies))


def allows_administration(token_rules: Iterable[Rule]) -> bool:
    """Return whether the rules of a token let it write `acl` for every name."""
    rules = [rule for rule in token_rules if _rule_applies_to_acl_writes(rule)]
    denied = any(rule["effect"] == "deny" for rule in rules)
    return not denied and any(rule["name"] == "*" for rule in rules)


def _rule_applies_to_acl_writes(rule: Rule) -> bool:
    return rule["resource"] in ("*", "acl") and not {"*", "write"}.isdisjoint(rule["actions"])


def iter_referrers(rows: StateRows, prefix: str, key: str) -> Iterator[tuple[str, dict[str, Any]]]:
    """Yield the key and fields of each row under `prefix` that uses the policy or role `key`."""
    name = pack(key.partition("/")[2])  # Only rows that contain the name are decoded.
    for part in rows.tables["acl"].parts:
        for referrer, row in part.items():
            if referrer.startswith(prefix) and name in row:
                fields = decode_row("acl", referrer, row)
                if key in list_referenced_keys(fields):
                    yield referrer, fields


def _find_first_admin_token_name(rows: StateRows) -> str:
    """Scan for the name of the first administrator token, for an error message."""
    grants = {grant_set.partition(_SEPARATOR)[0] for grant_set in rows.administrators}
    tokens = (token for key in grants for token in iter_referrers(rows, TOKEN_PREFIX, key))
    return str(min((k, f["name"]) for k, f in tokens if get_grant_set(f) in rows.administrators)[1])


def _read_acl_row(rows: StateRows, key: str) -> dict[str, Any]:
    """Return a decoded `acl` row, or {} if it is missing, which invariants.py reports."""
    row = rows.tables["acl"].get(key)
    return {} if row is None else decode_row("acl", key, row)
