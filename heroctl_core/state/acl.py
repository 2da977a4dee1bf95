"""The rules of policies, roles and tokens, which share the table `acl`.

A token's row holds the hash of its secret, never the secret. Who may do what is decided in the
catalogue; here a policy only has to be one that can be decided on.
"""

from __future__ import annotations

import re
from typing import Any, Final

from ..base.codec import unpack
from . import permissions
from .permissions import POLICY_PREFIX, ROLE_PREFIX, TOKEN_PREFIX, checked_rule, uses
from .rows import (
    References,
    Refused,
    Rows,
    check_name,
    decode_row,
    label,
)
from .table_view import TableView

BOOTSTRAP: Final = "operator"  # name of the first token and of its policy
EVERYTHING: Final = {"actions": ["*"], "effect": "allow", "name": "*", "resource": "*"}

_ACCESSOR: Final = re.compile(r"[a-z0-9]{1,64}")
_HASH_BYTES: Final = 32


def put_policy(rows: Rows, body: list[Any]) -> None:
    """Writes a policy: [name, rules, expect]."""
    name, rules, expect = body
    check_name("policy", name)
    if type(rules) is not list:
        raise Refused("invalid", f"policy {name}: rules must be a list")
    checked = [
        checked_rule(f"policy {name}, rule {i}", rule, rows.rules)
        for i, rule in enumerate(rules, 1)
    ]
    key = POLICY_PREFIX + name
    old = rows.current("acl", key, expect)
    row = rows.stamped(old, {"rules": checked})
    changed = checked + (old["rules"] if old else [])
    with permissions.kept(rows, permissions.affected(rows, key, changed)):
        rows.put("acl", key, row)


def put_role(rows: Rows, body: list[Any]) -> None:
    """Writes a role: [name, policies, expect]."""
    name, policies, expect = body
    check_name("role", name)
    policies = _existing(rows, f"role {name}", "policy", policies)
    key = ROLE_PREFIX + name
    old = rows.current("acl", key, expect)
    row = rows.stamped(old, {"policies": policies})
    before = old["policies"] if old else []
    changed = permissions.rules_of(rows, {*policies, *before})
    with permissions.kept(rows, permissions.affected(rows, key, changed)):
        rows.put("acl", key, row)
        _refer(rows, old, {"policies": policies})


def put_token(rows: Rows, body: list[Any]) -> None:
    """Writes a token: [accessor, name, secret_hash, policies, expires_ms, expect, roles]. A body of
    before there were roles ends with `expect`."""
    accessor, name, secret_hash, policies, expires_ms, expect, *more = body
    _check_secret(accessor, secret_hash)
    check_name("token", name)
    if expires_ms is not None and (type(expires_ms) is not int or expires_ms < 0):
        raise Refused("invalid", f"token {accessor}: expires_ms must be milliseconds since 1970")
    if rows.rules >= 2 and (name == "anonymous" or name.startswith("local:")):
        raise Refused("invalid", f"token name {name} is kept for callers without a token")
    place, key = f"token {accessor}", TOKEN_PREFIX + accessor
    old = rows.current("acl", key, expect)
    fields = {
        "expires_ms": expires_ms,
        "name": name,
        "policies": _existing(rows, place, "policy", policies),
        "secret_hash": secret_hash,
    }
    if roles := _existing(rows, place, "role", more[0] if more else []):
        fields["roles"] = roles
    touched = map(permissions.holding_of, (old, fields))
    with permissions.kept(rows, touched):
        rows.put("acl", key, rows.stamped(old, fields))
        _refer(rows, old, fields)


def delete_token(rows: Rows, body: list[Any]) -> None:
    """Drops a token: [accessor, expect]."""
    accessor, expect = body
    _check_accessor(accessor)
    old = rows.existing("acl", TOKEN_PREFIX + accessor, expect)
    with permissions.kept(rows, [permissions.holding_of(old)]):
        rows.delete("acl", TOKEN_PREFIX + accessor)
        _refer(rows, old, None)


def bootstrap(rows: Rows, body: list[Any]) -> None:
    """Writes the first token and its policy, which allow everything: [accessor, secret_hash,
    revoke]. With `revoke` it takes the place of all tokens, without it there must be no
    administrator yet."""
    accessor, secret_hash, revoke = body
    _check_secret(accessor, secret_hash)
    if type(revoke) is not bool:
        raise Refused("invalid", "revoke must be true or false")
    key = TOKEN_PREFIX + accessor
    if not revoke and (rows.administrators or rows.tables["acl"].get(key) is not None):
        raise Refused("conflict", "the first token was made already")
    rows.check_room(2)  # what follows must not be refused in the middle
    put_policy(rows, [BOOTSTRAP, [EVERYTHING], None])
    put_token(rows, [accessor, BOOTSTRAP, secret_hash, [BOOTSTRAP], None, None])
    if revoke:  # not one by one as delete_token: there may be tens of thousands
        for other in sorted(permissions.tokens(rows)):
            if other != accessor:
                rows.delete("acl", TOKEN_PREFIX + other)
        rebuild_references(rows)


def has_first_token(table: TableView) -> bool:
    """Whether a token that `bootstrap` made is among the rows of `acl`: nothing else writes a token
    and a policy at one revision."""
    policy = table.get(POLICY_PREFIX + BOOTSTRAP)
    if policy is None:
        return False
    fields = unpack(policy)
    made = (fields.get("created_revision"), fields.get("revision"))
    return any(unpack(row).get("created_revision") in made for _, row in table.items(TOKEN_PREFIX))


def rebuild_references(rows: Rows) -> None:
    """Counts the uses of policies and roles anew and finds the administrators, after many rows came
    or went."""
    rows.acl_references, rows.holdings = References(), References()
    for part in rows.tables["acl"].parts:
        for key, row in part.items():
            if not key.startswith(POLICY_PREFIX):
                _refer(rows, None, decode_row("acl", key, row))
    rows.administrators = permissions.among(rows, rows.holdings.counts)


def drop_unused(rows: Rows, noun: str, body: list[Any]) -> None:
    """Drops a policy that no token and no role uses, or a role that no token uses: [name,
    expect]."""
    name, expect = body
    check_name(noun, name)
    key = f"{noun}/{name}"
    old = rows.existing("acl", key, expect)
    if key in rows.acl_references:
        raise Refused("conflict", f"{noun} {name} is used by {_user(rows, key)}")
    rows.delete("acl", key)
    _refer(rows, old, None)


def _refer(rows: Rows, before: dict[str, Any] | None, after: dict[str, Any] | None) -> None:
    for key in uses(before or {}):
        rows.acl_references.drop(key)
    if (holding := permissions.holding_of(before)) is not None:
        rows.holdings.drop(holding)
    for key in uses(after or {}):
        rows.acl_references.add(key)
    if (holding := permissions.holding_of(after)) is not None:
        rows.holdings.add(holding)


def _existing(rows: Rows, place: str, noun: str, names: object) -> list[str]:
    """The names of policies or roles, each of which exists, sorted and once each."""
    if type(names) is not list:
        plural = "policies" if noun == "policy" else "roles"
        raise Refused("invalid", f"{place}: {plural} must be a list")
    for name in names:
        check_name(noun, name)
        if rows.tables["acl"].get(f"{noun}/{name}") is None:
            raise Refused("invalid", f"{place}: {noun} {name} does not exist")
    return sorted(set(names))


def _check_secret(accessor: object, secret_hash: object) -> None:
    _check_accessor(accessor)
    if type(secret_hash) is not bytes or len(secret_hash) != _HASH_BYTES:
        raise Refused("invalid", f"token {accessor}: secret_hash must be {_HASH_BYTES} bytes")


def _check_accessor(accessor: object) -> None:
    if type(accessor) is not str or not _ACCESSOR.fullmatch(accessor):
        raise Refused("invalid", "a token's accessor is 1 to 64 small letters and digits")


def _user(rows: Rows, used: str) -> str:
    """The first role or token that uses a policy or role; a scan, for the message only."""
    name = used.partition("/")[2].encode()  # decode only the rows that contain it
    return min(
        f"token {fields['name']}" if key.startswith(TOKEN_PREFIX) else label("acl", key)
        for part in rows.tables["acl"].parts
        for key, row in part.items()
        if name in row and used in uses(fields := unpack(row))
    )
