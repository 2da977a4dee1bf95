"""The format of a Raft log entry. This module is pure.

An entry is the tuple (data, index, term), because pysyncobj indexes it and frames carry it in that
order. The first byte of its data is the kind, and the rest is the payload:

- REGULAR: the leader's timestamp and a batch of encoded commands (state/envelope.py).
- NO_OP: none. A leader appends it when its term begins.
- MEMBERSHIP: the whole configuration (raft/members/membership.py).
- CHECK: none. The members compare their states at this index (raft/health/divergence.py).

Prefer the log's `first_index`, `last_index`, `last_term` and `term_at` to indexing an entry.
"""

from __future__ import annotations

from typing import Final

from ...base import codec

Entry = tuple[bytes, int, int]

EMPTY_LOG_INDEX: Final = 1  # A new log has only a placeholder, at this index.

# The positions in an `Entry`.
DATA: Final = 0
INDEX: Final = 1
TERM: Final = 2

# The kinds of entries. pysyncobj uses 3 for its code version.
REGULAR: Final = 0
NO_OP: Final = 1
MEMBERSHIP: Final = 2
CHECK: Final = 4

_REGULAR_PREFIX: Final = bytes([REGULAR])


def get_kind(data: bytes) -> int:
    return data[0]


def get_payload(data: bytes) -> bytes:
    """Return a copy of an entry's data without its kind."""
    return data[1:]


def encode_commands(time_ms: int, commands: list[bytes]) -> bytes:
    """Return the data of a REGULAR entry."""
    return _REGULAR_PREFIX + codec.pack([time_ms, commands])


def decode_commands(data: bytes) -> tuple[int, list[bytes]]:
    """Return the timestamp and the encoded commands of a REGULAR entry, without checking types."""
    time_ms, commands = codec.unpack(memoryview(data)[1:])
    return time_ms, commands
