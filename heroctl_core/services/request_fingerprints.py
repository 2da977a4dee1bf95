"""Fingerprint a write, so that a request id that is reused for another write can be refused.

A fingerprint covers what the caller asked for, and nothing that a node chooses anew for a retry.
It is keyed, because it enters the log, where it must not confirm a guess at a secret or a payload.
"""

from __future__ import annotations

import hmac
from collections.abc import Callable
from contextlib import suppress
from typing import Any, Final

from ..base.codec import pack
from ..crypto.sealed import Keyring
from ..errors import ArchiveError
from ..state.acl_commands import PutToken
from ..state.cluster_commands import PutBackupRecord
from ..state.command_kinds import KINDS
from ..state.commands import (
    ROW_DELETIONS,
    CallExtension,
    PutKeyring,
    PutSecret,
    PutSecretValue,
    Transaction,
)
from ..state.envelope import FINGERPRINT_KEY_DIGITS
from ..state.lock_commands import HoldLock

_KEY_LABEL: Final = "heroctl request fingerprint v1"
_DIGEST_DIGITS: Final = 16
# The fields that may differ in a retry. So may `expect`, which a node often fills in itself.
_NODE_FIELDS: Final = {
    CallExtension.kind: ("version",),
    **dict.fromkeys(ROW_DELETIONS, ("digest",)),
    HoldLock.kind: ("lease",),
    PutBackupRecord.kind: PutBackupRecord.__match_args__,
    PutKeyring.kind: ("wrapped",),
    PutToken.kind: ("secret_hash",),
}


def compute_fingerprint(
    kind: int,
    body: list[Any],
    *,
    derive_key: Callable[[str], bytes],
    get_keyring: Callable[[], Keyring],
) -> str:
    """Return the fingerprint of a validated command, which starts with the id of its key."""
    key = derive_key(_KEY_LABEL)
    key_id = hmac.digest(key, b"", "sha256").hex()[:FINGERPRINT_KEY_DIGITS]
    content = pack(_describe_request(kind, body, get_keyring))
    return key_id + hmac.digest(key, content, "sha256").hex()[:_DIGEST_DIGITS]


def _describe_request(kind: int, body: list[Any], get_keyring: Callable[[], Keyring]) -> list[Any]:
    if kind == Transaction.kind:
        return [_describe_request(part, fields, get_keyring) for part, fields in body[0]]
    if kind not in KINDS:  # This is an expectation.
        return body
    fields = dict(zip(KINDS[kind].__match_args__, body, strict=False))
    if kind in (PutSecret.kind, PutSecretValue.kind):  # Each attempt has another ciphertext.
        with suppress(ArchiveError):
            fields["sealed"] = get_keyring().open(fields["name"], fields["sealed"])
    omitted = ("expect", *_NODE_FIELDS.get(kind, ()))
    return [kind, *(_sort_maps(value) for name, value in fields.items() if name not in omitted)]


def _sort_maps(value: object) -> object:
    if isinstance(value, dict):
        return {key: _sort_maps(value[key]) for key in sorted(value)}
    return list(map(_sort_maps, value)) if isinstance(value, list) else value
