"""The permission to delete by prefix: that of a single deletion, for each row.

A refusal names no row. It is also the same for a forbidden row as for none at all, wherever a
caller could otherwise find hidden names by trying one prefix after another.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from typing import Final

from ...base.quoting import quote
from ...errors import CommandRejected, Denied
from ...state.commands import ROW_COMMANDS, ROW_DELETIONS, PrefixDeletion
from ...state.prefixes import hash_names, select_names
from ...state.view import View
from ..resources.selectors import can_match_under, matches_all_under
from .authorization import Actor
from .command_permissions import check_command_permissions

_RESERVED_SETTINGS: Final = "heroctl/*"  # Some of these need other permissions.


def authorize_prefix_deletion(
    actor: Actor, command: PrefixDeletion, read_view: Callable[[], View]
) -> PrefixDeletion:
    """Return the command to propose, or raise Denied unless the actor may delete every row.

    If the permission depends on the names, the result is tied to those that were checked. The
    state machine then refuses it if another row has appeared.
    """
    deletion = ROW_DELETIONS[command.kind]
    kind = ROW_COMMANDS[deletion]
    prefix = command.name
    rules = [r for p in actor.policies for r in p.rules if r.covers_action("delete", kind.resource)]
    relevant = [rule for rule in rules if can_match_under(rule.name, prefix)]
    allowed = [rule.name for rule in relevant if rule.effect != "deny"]
    denied = [rule.name for rule in relevant if rule.effect == "deny"]
    allows_all = any(matches_all_under(glob, prefix) for glob in allowed)
    is_reserved = kind.name == "setting" and can_match_under(_RESERVED_SETTINGS, prefix)
    if allows_all and not denied and not is_reserved:
        return command
    denial = build_prefix_denial(actor, "delete", kind.resource, prefix)
    if not allowed and not is_reserved:
        raise denial
    names, _ = select_names(read_view().tables[kind.table], prefix)
    try:
        for name in names:
            check_command_permissions(actor, deletion(name))
    except Denied:
        raise denial from None
    is_granted = allows_all or any(glob.startswith(prefix) for glob in allowed)
    may_be_hidden = any(not g.startswith(prefix) or matches_all_under(g, prefix) for g in denied)
    if not names and (may_be_hidden or not is_granted):
        raise denial
    digest = hash_names(names)
    # No names have the empty digest, so a caller who expects other rows gets the usual conflict.
    return replace(command, digest=digest if command.digest in (None, digest) else b"")


def build_prefix_denial(actor: Actor, action: str, resource: str, prefix: str) -> CommandRejected:
    """Return the error for a prefix that includes rows on which the actor lacks a permission."""
    return actor.build_denial(f"{action} every {resource} under {quote(prefix)}")
