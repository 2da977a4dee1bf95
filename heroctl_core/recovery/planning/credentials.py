"""Find the revocations that a restore undoes: those of tokens, and that of a data key.

Tokens come back, because a restore must be able to undo an accidental deletion or reset. The plan
names them instead. This module performs no I/O.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass

from ...base.codec import unpack
from ...catalogue.access_control.tokens import format_delete_command, format_replace_command
from ...catalogue.reads import Fields
from ...crypto.sealed import Keyring
from ...state.machine import View
from ...state.permissions import TOKEN_PREFIX, Rule, allows_administration, list_referenced_keys
from ...values.timeline_ids import shorten_id
from ..facts import ArchiveFacts, RestoreOptions, RevivedToken, StoredEnds, TargetFacts


@dataclass(frozen=True, slots=True)
class KnownTokens:
    """The state that determines which tokens are valid before a restore.

    Attributes:
        view: The state, or None if there is no readable one.
        is_later: Whether it follows the restored state, so that a missing token was deleted.
        is_complete: Whether it has every revocation up to now.
    """

    view: View | None = None
    is_later: bool = False
    is_complete: bool = False


def assess_target_tokens(
    view: View | None,
    target: TargetFacts,
    archive: ArchiveFacts,
    stored: StoredEnds,
    options: RestoreOptions,
) -> KnownTokens:
    """Decide what the state that a restore replaces reveals about revocations."""
    head = archive.header
    if view is None:
        return KnownTokens()
    if target.cluster_id != head.cluster_id:
        return KnownTokens(view, is_later=False, is_complete=not target.untouched)
    is_later = view.revision >= head.revision
    if options.online or options.undo:
        return KnownTokens(view, is_later, is_complete=is_later)
    own = shorten_id(head.cluster_id)
    may_be_missing_writes = (
        target.untouched  # It is itself only a restored backup.
        or target.unapplied is not None
        or (options.force_bootstrap and bool(target.others))
        or any(end.timeline.startswith(own) and end.revision > view.revision for end in stored.ends)
    )
    return KnownTokens(view, is_later, is_complete=is_later and not may_be_missing_writes)


def find_revived_tokens(
    restored: View, known: KnownTokens, now_ms: int
) -> tuple[RevivedToken, ...]:
    """Return the tokens that are valid after a restore, and not known to be valid before it."""
    revived = []
    for key, row in restored.items("acl", TOKEN_PREFIX):
        token = unpack(row)
        if _has_expired(token, now_ms):
            continue
        present = None if known.view is None else known.view.get("acl", key)
        reason = _find_revocation(token, present, now_ms)
        if reason is None and known.is_complete:
            continue
        if reason is None or not known.is_later:
            reason = "unknown"
        # The last administrator cannot be deleted, but any secret can be replaced.
        if reason in ("deleted", "expired") and not _is_administrator(restored, token):
            command = format_delete_command(token["name"])
        else:
            command = format_replace_command(token["name"])
        revived.append(RevivedToken(token["name"], reason, command))
    return tuple(sorted(revived, key=lambda each: each.name))


def _has_expired(token: Fields, now_ms: int) -> bool:
    return token["expires_ms"] is not None and token["expires_ms"] <= now_ms


def _find_revocation(token: Fields, present_row: bytes | None, now_ms: int) -> str | None:
    if present_row is None:
        return "deleted"
    present = unpack(present_row)
    if present["secret_hash"] != token["secret_hash"]:
        return "replaced"
    return "expired" if _has_expired(present, now_ms) else None


def _is_administrator(view: View, token: Fields) -> bool:
    return token["expires_ms"] is None and allows_administration(_iter_rules(view, token))


def _iter_rules(view: View, fields: Fields) -> Iterator[Rule]:
    """Yield the rules of a token, role or policy."""
    yield from fields.get("rules", ())
    for key in list_referenced_keys(fields):
        if (row := view.get("acl", key)) is not None:
            yield from _iter_rules(view, unpack(row))


def choose_keyring(restored: Keyring | None, later: Keyring | None) -> Keyring | None:
    """Return the restored keyring, with a new data key if the cluster has since retired its key.

    The leader then re-encrypts the secrets and removes the old key, as in any rotation.
    """
    if restored is None or later is None or later.keyring_id != restored.keyring_id:
        return restored
    return restored if later.active == restored.active else restored.with_new_key()
