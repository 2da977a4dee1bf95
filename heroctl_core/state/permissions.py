"""What a rule of a policy may say, and under which keys policies, roles and tokens are kept; and
the administrators: tokens that can write `acl` for every name and do not expire.

A cluster that has an administrator keeps one, as long as it has tokens: two who delete the last two
at the same moment cannot both succeed, because it is decided here. What is judged is not each token
but each holding, the policies and roles that a token names: tens of thousands of tokens share a
few. It is one text, because a tuple for each would burden Python's collector."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from typing import Any, Final

from .acl_commands import RESOURCES_OF_3
from .envelope import VERSION
from .rows import Refused, Rows, checked_text, decode_row, quote_field

POLICY_PREFIX: Final = "policy/"
ROLE_PREFIX: Final = "role/"
TOKEN_PREFIX: Final = "token/"  # noqa: S105 – a key, not a password

RESOURCES: Final = frozenset(
    {
        *("*", "acl", "backup", "extension", "ingress", "job", "metrics", "node", "operator"),
        *("secret", "snapshot"),
    }
    | RESOURCES_OF_3
)
ACTIONS: Final = frozenset({"*", "delete", "list", "read", "restore", "save", "status", "write"})
EFFECTS: Final = frozenset({"allow", "deny"})

# Words that commands of an older version could not say.
_SINCE_2: Final = frozenset({"backup", "extension", "status"})
_LATER: Final = {1: _SINCE_2 | RESOURCES_OF_3, 2: RESOURCES_OF_3}
_FIELDS: Final = {"actions", "effect", "name", "resource"}
Rule = dict[str, Any]

_SEPARATOR: Final = "\0"  # no name has it


def checked_rule(place: str, rule: object, version: int = VERSION) -> dict[str, Any]:
    """The rule in canonical form; unknown words are refused, not ignored. `version` is that of the
    command: see Rows.rules."""
    if type(rule) is not dict or set(rule) != _FIELDS:
        raise Refused("invalid", f"{place} must have the fields {', '.join(sorted(_FIELDS))}")
    actions = rule["actions"]
    if type(actions) is not list or not actions:
        raise Refused("invalid", f"{place}: actions must be a list that is not empty")
    unknown = _LATER.get(version, frozenset())
    for action in actions:
        _check_word(f"{place}: action", action, ACTIONS - unknown)
    _check_word(f"{place}: resource", rule["resource"], RESOURCES - unknown)
    _check_word(f"{place}: effect", rule["effect"], EFFECTS)
    return {
        "actions": sorted(set(actions)),
        "effect": rule["effect"],
        "name": checked_text(f"{place}: name", rule["name"]),
        "resource": rule["resource"],
    }


def uses(fields: dict[str, Any]) -> list[str]:
    """The keys of the policies and roles that a token or a role names."""
    policies = [POLICY_PREFIX + name for name in fields.get("policies", ())]
    return policies + [ROLE_PREFIX + name for name in fields.get("roles", ())]


def _check_word(place: str, word: object, allowed: frozenset[str]) -> None:
    if type(word) is not str or word not in allowed:
        choices = ", ".join(sorted(allowed))
        raise Refused("invalid", f"{place} is {quote_field(word)}, allowed: {choices}")


class _NoneLeft(Exception):
    """What was written would take the last administrator."""


def holding_of(fields: dict[str, Any] | None) -> str | None:
    """That of a token; None for one that expires, for a role, and for no row at all."""
    if fields is None or fields.get("expires_ms", 0) is not None:
        return None
    return _SEPARATOR.join(uses(fields))


def among(rows: Rows, holdings: Iterable[str | None]) -> set[str]:
    """Those of the holdings that some token has and that make it an administrator."""
    return {
        holding
        for holding in set(holdings)
        if holding is not None and holding in rows.holdings and _administers(rows, holding)
    }


def tokens(rows: Rows) -> Iterator[str]:
    """The accessors of all tokens, in an order that differs from node to node."""
    for part in rows.tables["acl"].parts:
        for key in part:
            if key.startswith(TOKEN_PREFIX):
                yield key.removeprefix(TOKEN_PREFIX)


def affected(rows: Rows, key: str, changed: Iterable[Rule]) -> list[str]:
    """The holdings that may begin or cease to administer when rules under a key change: none when
    nobody uses it, or when the rules do not speak of writing `acl`."""
    if key not in rows.acl_references or not any(map(_is_about_acl, changed)):
        return []
    keys = {key, *_roles_with(rows, key)}
    return [each for each in rows.holdings.counts if not keys.isdisjoint(each.split(_SEPARATOR))]


@contextmanager
def kept(rows: Rows, touched: Iterable[str | None]) -> Iterator[None]:
    """Judges these holdings anew after what is written inside, which is taken back, with a refusal,
    when the cluster loses its last administrator by it."""
    known, touched = rows.administrators, {each for each in touched if each is not None}
    try:
        with rows.undone_when_refused():
            yield
            found = among(rows, touched)
            is_last = bool(known) and not found and known <= touched
            if is_last and rows.rules >= 2 and any(tokens(rows)):
                raise _NoneLeft
    except _NoneLeft:
        raise Refused(
            "conflict",
            f"token {_first(rows)} is the last that can write acl for everything and does not "
            "expire: make another one first",
        ) from None
    known -= touched
    known |= found


def rules_of(rows: Rows, policies: Iterable[str]) -> list[Rule]:
    """All rules of these policies."""
    found = (_fields(rows, POLICY_PREFIX + name) for name in policies)
    return [rule for fields in found for rule in fields.get("rules", ())]


def _administers(rows: Rows, holding: str) -> bool:
    policies: set[str] = set()
    for key in holding.split(_SEPARATOR):
        if key.startswith(ROLE_PREFIX):
            policies.update(_fields(rows, key).get("policies", ()))
        else:
            policies.add(key.removeprefix(POLICY_PREFIX))
    rules = [rule for rule in rules_of(rows, policies) if _is_about_acl(rule)]
    denied = any(rule["effect"] == "deny" for rule in rules)
    return not denied and any(rule["name"] == "*" for rule in rules)


def _is_about_acl(rule: Rule) -> bool:
    return rule["resource"] in ("*", "acl") and not {"*", "write"}.isdisjoint(rule["actions"])


def _roles_with(rows: Rows, policy: str) -> Iterator[str]:
    """The keys of the roles that name a policy."""
    for part in rows.tables["acl"].parts:
        for key, row in part.items():
            if key.startswith(ROLE_PREFIX) and policy in uses(decode_row("acl", key, row)):
                yield key


def _first(rows: Rows) -> str:
    """The name of the first administrator; a scan, for the message only."""
    found = ((accessor, _fields(rows, TOKEN_PREFIX + accessor)) for accessor in tokens(rows))
    return str(min((a, f["name"]) for a, f in found if holding_of(f) in rows.administrators)[1])


def _fields(rows: Rows, key: str) -> dict[str, Any]:
    """The decoded row, empty when there is none: invariants.py tells of one that is missing."""
    row = rows.tables["acl"].get(key)
    return {} if row is None else decode_row("acl", key, row)
