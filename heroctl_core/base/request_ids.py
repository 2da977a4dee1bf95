"""Convert idempotency keys to the 16-byte request ids that the cluster remembers.

A node's own ids have a 6-byte millisecond timestamp and 10 random bytes. Hashed keys and the ids of
a client have no timestamp, so a retry is applied again once its outcome is forgotten.

Only an id that a caller has chosen can be reused by mistake, so only its write is fingerprinted.
A node recognizes a client's own ids by `CLIENT_ID_PREFIX`.
"""

from __future__ import annotations

import re
from typing import Final

from ..errors import CommandRejected

KEY_PATTERN: Final = "^[!-~]([ -~]{0,253}[!-~])?$"
KEY_RULE: Final = "1 to 255 printable ASCII characters, such as a UUID"
_KEY: Final = re.compile(KEY_PATTERN)
_HEX_ID: Final = re.compile(r"[0-9a-fA-F]{32}")
CLIENT_ID_PREFIX: Final = b"\xffgen"  # It is too long to begin a caller's random id by chance.


class GeneratedId(bytes):
    """A request id that HeroCtl has generated for one write."""

    __slots__ = ()


def request_id_from_key(key: str) -> bytes | None:
    """Return the request id for an idempotency key, or None if the key breaks `KEY_RULE`.

    A key of exactly 32 hex digits is the id itself. Any other key is opaque and is hashed.
    """
    if _HEX_ID.fullmatch(key):
        request_id = bytes.fromhex(key)
        return GeneratedId(request_id) if request_id.startswith(CLIENT_ID_PREFIX) else request_id
    if not _KEY.fullmatch(key):
        return None
    from hashlib import sha256  # This loads OpenSSL, which most commands do not need.

    # An id starts with a timestamp. No node reads one that starts with 0xff as a recent time.
    return b"\xff" + sha256(key.encode()).digest()[:15]


def normalize_request_id(request_id: bytes | str) -> bytes:
    """Return the bytes of a `request_id` argument. Only text is converted and checked.

    Raises:
        Invalid: The text is not a valid idempotency key.
    """
    if not isinstance(request_id, str):
        return request_id
    converted = request_id_from_key(request_id)
    if converted is None:
        raise CommandRejected("invalid", f"a request id given as text must be {KEY_RULE}")
    return converted
