"""Apply commands to policies, roles and tokens, which share the `acl` table.

A token's row stores the hash of its secret, never the secret itself. Authorization happens in the
catalog layer; this module only ensures that each policy is well-formed.
"""

from __future__ import annotations

import re
from typing import Any, Final

from ..base.codec import unpack
from . import permissions
from .permissions import (
    POLICY_PREFIX,
    ROLE_PREFIX,
    TOKEN_PREFIX,
    list_referenced_keys,
    validate_policy_rule,
)
from .rows import (
    ReferenceCounts,
    RuleViolation,
    StateRows,
    check_name,
    decode_row,
    describe_row,
)
from .table_view import TableView

BOOTSTRAP: Final = "operator"  # the name of the first token and of its policy
ALLOW_ALL_RULE: Final = {"actions": ["*"], "effect": "allow", "name": "*", "resource": "*"}

_ACCESSOR: Final = re.compile(r"[a-z0-9]{1,64}")
_HASH_BYTES: Final = 32


def put_policy(rows: StateRows, body: list[Any]) -> None:
    """Apply the command that writes a policy. Its body is [name, rules, expect]."""
    name, rules, expect = body
    check_name("policy", name)
    if type(rules) is not list:
        raise RuleViolation("invalid", f"policy {name}: rules must be a list")
    checked = [
        validate_policy_rule(f"policy {name}, rule {i}", rule, rows.command_version)
        for i, rule in enumerate(rules, 1)
    ]
    key = POLICY_PREFIX + name
    old = rows.get_row("acl", key, expect)
    row = rows.encode_row(old, {"rules": checked})
    changed = checked + (old["rules"] if old else [])
    with permissions.protect_last_administrator(
        rows, permissions.find_affected_grant_sets(rows, key, changed)
    ):
        rows.put("acl", key, row)


def put_role(rows: StateRows, body: list[Any]) -> None:
    """Write a role. The body is [name, policies, expect]."""
    name, policies, expect = body
    check_name("role", name)
    policies = _require_existing_acl_names(rows, f"role {name}", "policy", policies)
    key = ROLE_PREFIX + name
    old = rows.get_row("acl", key, expect)
    row = rows.encode_row(old, {"policies": policies})
    old_policies = old["policies"] if old else []
    changed = permissions.collect_policy_rules(rows, {*policies, *old_policies})
    with permissions.protect_last_administrator(
        rows, permissions.find_affected_grant_sets(rows, key, changed)
    ):
        rows.put("acl", key, row)
        _update_acl_reference_counts(rows, old, {"policies": policies})


def put_token(rows: StateRows, body: list[Any]) -> None:
    """Write a token.

    The body is [accessor, name, secret_hash, policies, expires_ms, expect, roles]. An old body
    ends with `expect`.
    """
    accessor, name, secret_hash, policies, expires_ms, expect, *optional = body
    _check_accessor_and_hash_format(accessor, secret_hash)
    check_name("token", name)
    if expires_ms is not None and (type(expires_ms) is not int or expires_ms < 0):
        raise RuleViolation(
            "invalid", f"token {accessor}: expires_ms must be milliseconds since 1970"
        )
    if rows.command_version >= 2 and (name == "anonymous" or name.startswith("local:")):
        raise RuleViolation("invalid", f"token name {name} is reserved for callers without a token")
    context = f"token {accessor}"
    key = TOKEN_PREFIX + accessor
    old = rows.get_row("acl", key, expect)
    fields = {
        "expires_ms": expires_ms,
        "name": name,
        "policies": _require_existing_acl_names(rows, context, "policy", policies),
        "secret_hash": secret_hash,
    }
    if roles := _require_existing_acl_names(rows, context, "role", optional[0] if optional else []):
        fields["roles"] = roles
    affected_grants = map(permissions.get_grant_set, (old, fields))
    with permissions.protect_last_administrator(rows, affected_grants):
        rows.put("acl", key, rows.encode_row(old, fields))
        _update_acl_reference_counts(rows, old, fields)


def delete_token(rows: StateRows, body: list[Any]) -> None:
    """Delete a token. The body is [accessor, expect]."""
    accessor, expect = body
    _check_accessor_format(accessor)
    old = rows.require_row("acl", TOKEN_PREFIX + accessor, expect)
    with permissions.protect_last_administrator(rows, [permissions.get_grant_set(old)]):
        rows.delete("acl", TOKEN_PREFIX + accessor)
        _update_acl_reference_counts(rows, old, None)


def bootstrap(rows: StateRows, body: list[Any]) -> None:
    """Write the first token and its policy, which allows everything.

    The body is [accessor, secret_hash, revoke]. With `revoke`, the new token replaces all others.
    Without it, the command is rejected if an administrator already exists.
    """
    accessor, secret_hash, revoke = body
    _check_accessor_and_hash_format(accessor, secret_hash)
    if type(revoke) is not bool:
        raise RuleViolation("invalid", "revoke must be true or false")
    key = TOKEN_PREFIX + accessor
    if not revoke and (rows.administrators or rows.tables["acl"].get(key) is not None):
        raise RuleViolation("conflict", "the first token has already been created")
    rows.check_row_limit(2)  # The writes below must not be rejected halfway.
    put_policy(rows, [BOOTSTRAP, [ALLOW_ALL_RULE], None])
    put_token(rows, [accessor, BOOTSTRAP, secret_hash, [BOOTSTRAP], None, None])
    if revoke:  # There may be tens of thousands, too many to call delete_token for each.
        for other in sorted(permissions.iter_token_accessors(rows)):
            if other != accessor:
                rows.delete("acl", TOKEN_PREFIX + other)
        rebuild_references(rows)


def has_bootstrap_token(table: TableView) -> bool:
    """Check whether the `acl` table contains a token that `bootstrap` created.

    No other command writes a token and a policy at the same revision.
    """
    policy = table.get(POLICY_PREFIX + BOOTSTRAP)
    if policy is None:
        return False
    fields = unpack(policy)
    policy_revisions = (fields.get("created_revision"), fields.get("revision"))
    return any(
        unpack(row).get("created_revision") in policy_revisions
        for _, row in table.items(TOKEN_PREFIX)
    )


def rebuild_references(rows: StateRows) -> None:
    """Rebuild the access control indexes after many rows were replaced in one step.

    The indexes count the uses of each policy and role, and record which combinations of them make a
    token an administrator.
    """
    rows.acl_references = ReferenceCounts()
    rows.grant_sets = ReferenceCounts()
    for part in rows.tables["acl"].parts:
        for key, row in part.items():
            if not key.startswith(POLICY_PREFIX):
                _update_acl_reference_counts(rows, None, decode_row("acl", key, row))
    rows.administrators = permissions.select_administrators(rows, rows.grant_sets.counts)


def delete_policy_or_role_if_unused(rows: StateRows, noun: str, body: list[Any]) -> None:
    """Delete a policy or role unless a token or role uses it. The body is [name, expect]."""
    name, expect = body
    check_name(noun, name)
    key = f"{noun}/{name}"
    old = rows.require_row("acl", key, expect)
    if key in rows.acl_references:
        raise RuleViolation(
            "conflict", f"{noun} {name} is used by {_describe_first_referrer(rows, key)}"
        )
    rows.delete("acl", key)
    _update_acl_reference_counts(rows, old, None)


def _update_acl_reference_counts(
    rows: StateRows, old_row: dict[str, Any] | None, new_row: dict[str, Any] | None
) -> None:
    for key in list_referenced_keys(old_row or {}):
        rows.acl_references.drop(key)
    if (grant_set := permissions.get_grant_set(old_row)) is not None:
        rows.grant_sets.drop(grant_set)
    for key in list_referenced_keys(new_row or {}):
        rows.acl_references.add(key)
    if (grant_set := permissions.get_grant_set(new_row)) is not None:
        rows.grant_sets.add(grant_set)


def _require_existing_acl_names(
    rows: StateRows, context: str, noun: str, names: object
) -> list[str]:
    if type(names) is not list:
        plural = "policies" if noun == "policy" else "roles"
        raise RuleViolation("invalid", f"{context}: {plural} must be a list")
    for name in names:
        check_name(noun, name)
        if rows.tables["acl"].get(f"{noun}/{name}") is None:
            raise RuleViolation("invalid", f"{context}: {noun} {name} does not exist")
    return sorted(set(names))


def _check_accessor_and_hash_format(accessor: object, secret_hash: object) -> None:
    _check_accessor_format(accessor)
    if type(secret_hash) is not bytes or len(secret_hash) != _HASH_BYTES:
        raise RuleViolation("invalid", f"token {accessor}: secret_hash must be {_HASH_BYTES} bytes")


def _check_accessor_format(accessor: object) -> None:
    if type(accessor) is not str or not _ACCESSOR.fullmatch(accessor):
        raise RuleViolation("invalid", "a token's accessor is 1 to 64 lowercase letters and digits")


def _describe_first_referrer(rows: StateRows, referenced_key: str) -> str:
    """Scan for the first role or token that uses a policy or role, for an error message."""
    roles = permissions.iter_referrers(rows, ROLE_PREFIX, referenced_key)
    if role := min((key for key, _ in roles), default=None):
        return describe_row("acl", role)
    tokens = permissions.iter_referrers(rows, TOKEN_PREFIX, referenced_key)
    return f"token {min(fields['name'] for _, fields in tokens)}"
