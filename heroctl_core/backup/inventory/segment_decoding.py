"""Authenticate a downloaded change segment, and check that its name describes it."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from hashlib import sha256
from typing import Final

from ...base.threads.companions import run_on_companion
from ...crypto.keys import BackupKey
from ...errors import Damaged
from ...snapshot.change_segment import ChangeSegment, decode_segment
from ..naming.names import build_segment_name, strip_version

_SUMMARIES_MAX: Final = 32
_EXPANSION: Final = 100  # Rewrites compress well, so even a small segment may need large buffers.

# The key is a segment's name, its whole digest, and the ids of the keys that were given.
_summaries: Final[dict[tuple[str, ...], ChangeSegment]] = {}


def decode_named_segment(
    name: str,
    data: bytes | memoryview,
    digest: str,
    keys: Sequence[BackupKey],
    *,
    as_summary: bool = False,
) -> ChangeSegment:
    """Authenticate a segment whose SHA-256 is `digest`, and check its name. Raises ArchiveError."""
    decode = partial(decode_segment, data, keys, name, as_summary=as_summary)
    segment = run_on_companion(decode, _EXPANSION * len(data)) if as_summary else decode()
    if build_segment_name(segment.head, digest) != strip_version(name):
        raise Damaged(f"{name} does not contain the changes that its name describes")
    return segment


def decode_summary_once(name: str, data: memoryview, keys: Sequence[BackupKey]) -> ChangeSegment:
    """Authenticate a segment, and return its summary. Raises ArchiveError. Thread-safe.

    Many threads download the newest segment again and again, which reveals any new damage. Equal
    bytes are decoded only once, so that those threads need no large buffers.
    """
    digest = sha256(data).hexdigest()
    identity = (name, digest, *(each.key_id for key in keys for each in (key, *key._earlier)))
    if (summary := _summaries.get(identity)) is None:
        summary = decode_named_segment(name, data, digest, keys, as_summary=True)
        if len(_summaries) >= _SUMMARIES_MAX:
            _summaries.clear()
        _summaries[identity] = summary
    return summary
