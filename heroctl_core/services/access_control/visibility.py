"""Decide from a caller's rules which names a list must visit, and whether it must check each."""

from __future__ import annotations

from ..resources.selectors import find_literal_prefix, matches_all_under
from .authorization import Actor, collect_visibility_rules


def sees_all_under(actor: Actor, resource: str, prefix: str) -> bool:
    """Return whether the actor certainly sees every row whose name starts with `prefix`."""
    if actor.operator:
        return True
    is_allowed = False
    for rule in collect_visibility_rules(actor, resource):
        stem = find_literal_prefix(rule.name)
        if rule.effect == "allow":
            is_allowed |= prefix.startswith(stem) and matches_all_under(rule.name, prefix)
        elif rule.resource != resource or prefix.startswith(stem) or stem.startswith(prefix):
            return False
    return is_allowed


def narrow_prefix(actor: Actor, resource: str, prefix: str) -> list[str]:
    """Return sorted, disjoint prefixes that cover every name under `prefix` that a token sees."""
    rules = collect_visibility_rules(actor, resource)
    prefixes: list[str] = []
    for stem in sorted(find_literal_prefix(rule.name) for rule in rules if rule.effect == "allow"):
        if prefix.startswith(stem):
            return [prefix]
        if stem.startswith(prefix) and not (prefixes and stem.startswith(prefixes[-1])):
            prefixes.append(stem)
    return prefixes
