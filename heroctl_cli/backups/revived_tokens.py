"""Describe the tokens that a restore makes valid again, for the terminal and the console."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Final

from heroctl_core.base.formatting import format_count

if TYPE_CHECKING:
    from heroctl_core.responses.restores import PlanJson, RevivedTokenJson

_REVOKE_ALL: Final = "--revoke-tokens revokes all restored tokens"
_NAMES_SHOWN: Final = 3
_REASONS: Final = {
    "deleted": "deleted",
    "replaced": "replaced; its newer secret stops working",
    "expired": "expired",
}


def describe_revived_tokens(plan: PlanJson, *, brief: bool = False) -> list[str]:
    """Return the lines that name each revived token, with the command that revokes it again.

    If `brief` is set, the tokens that are not known to have been revoked share one line.
    """
    if "revived" not in plan:  # An older node only counts the deleted tokens.
        return _describe_unnamed_tokens(plan)
    revoked = [token for token in plan["revived"] if token["reason"] in _REASONS]
    unknown = [token for token in plan["revived"] if token["reason"] not in _REASONS]
    lines = []
    if revoked:
        count = format_count(len(revoked), "revoked token")
        lines.append(f"the restore reactivates {count}; revoke each again once the cluster runs:")
    for token in revoked:
        lines.append(f"  {token['name']} ({_REASONS[token['reason']]}): {token['command']}")
    if unknown:
        lines += _describe_possibly_revoked_tokens(unknown, brief=brief)
    return lines


def _describe_possibly_revoked_tokens(
    tokens: Sequence[RevivedTokenJson], *, brief: bool
) -> list[str]:
    count = format_count(len(tokens), "token")
    summary = f"{count} from the snapshot will be valid, even if revoked after the backup"
    if not brief:
        commands = [f"  {token['name']}: {token['command']}" for token in tokens]
        return [f"{summary}, which is unknown; to revoke one:", *commands]
    names = ", ".join(token["name"] for token in tokens[:_NAMES_SHOWN])
    if len(tokens) == 1:
        return [f"{summary}: {names}; to revoke it: {tokens[0]['command']}"]
    if len(tokens) > _NAMES_SHOWN:
        names += f" and {len(tokens) - _NAMES_SHOWN} more (--verbose lists all)"
    return [f"{summary}: {names}; to revoke one: heroctl acl token put NAME --replace"]


def _describe_unnamed_tokens(plan: PlanJson) -> list[str]:
    lines = []
    if count := plan["revived_tokens"]:
        tokens = format_count(count, "revoked or unknown token")
        lines.append(f"the restore reactivates {tokens}; {_REVOKE_ALL}")
    if any(loss["kind"] == "acl" for loss in plan["lost"]):
        lines.append(
            "which tokens become valid again is unknown, because the node runs an older release; "
            "review them: heroctl acl token list"
        )
    return lines
